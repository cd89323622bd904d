"""Java 17, for Spark 4.1 and earlier. They call `Subject.getSubject`, which fails on Java 24 and later."""

import os
from pathlib import Path

OLD_JAVA = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "timesplit", "java-17", "bin", "java")


def find_old_java() -> str:
    assert OLD_JAVA.exists(), "Java 17 is missing: run tests/programs/install_old_java.sh"
    return str(OLD_JAVA)
