"""App that joins the first of its topics with the second as a table. Release 0.2 runs it too."""

import os

import faust

from timesplit import cep


def make_app(name: str, broker: str, **options: object) -> faust.App:
    app = faust.App(name, broker=f"kafka://{broker}", topic_partitions=1, datadir=os.environ.get("DATADIR"))
    both = cep.merge(app, name, f"{name}_zones", reports=False, **options)
    both.only(name).group_by("g").table_join(both.only(f"{name}_zones")).to(f"{name}_out")
    return app


if __name__ == "__main__":
    make_app(os.environ["APP"], os.environ["BROKER"]).main()
