"""Today's program, limited to the last release's data format. Run `python -m tests.support.last_format serve …`."""

import msgspec

from raft import formats

from .last_release import LAST_FORMAT


def main() -> None:
    # Patch `CURRENT_RELEASE` before any other module imports it.
    formats.CURRENT_RELEASE = msgspec.structs.replace(formats.CURRENT_RELEASE, highest=LAST_FORMAT)

    from timesplit import cli

    cli.main()


if __name__ == "__main__":
    main()
