"""No warning fails a query by default unless a test in this folder follows its remedy."""

import re
from pathlib import Path

from store.inspection.warning_codes import Verdict, WarningCode


def test_every_code_that_can_fail_a_query_has_a_test_of_its_remedy():
    sources = [path.read_text() for path in Path(__file__).parent.glob("test_*.py")]
    names = [name for source in sources for name in re.findall(r"def test_(\w+)", source)]
    errors = [code.text for code in WarningCode if code.value.verdict is not Verdict.NOTICE]
    assert [code for code in errors if not any(name.startswith(f"{code}_") for name in names)] == []
