"""A `cep` app with every stateful operator. The stored states belong to this plan, so it must not change.

It runs as a script, so that the search path has only the product code that `PYTHONPATH` names.
"""

import os

import faust

from timesplit import cep

app = faust.App("released", broker=f"kafka://{os.environ['BROKER']}", topic_partitions=1, datadir=os.environ["DATADIR"])
# Status reports would store the name of the machine.
merged = cep.merge(app, "trades", "quotes", "companies", strict=True, reports=False)
trades, quotes, companies = merged.only("trades"), merged.only("quotes"), merged.only("companies")
by_symbol = trades.select("symbol", "price").group_by("symbol")
measures = cep.count(), cep.sum("price")
price = cep.col("price")
rebound = (
    cep.pattern("high", price > 103)
    .followed_by("dips", price < 101)
    .one_or_more()
    .followed_by("back", price > 103)
    .within("10m")
    .skip_past_last_event()
)
averages = by_symbol.running(total=cep.sum("price"), slow=cep.ema("price", 3, start=100))
# Python 3.11 gives a lambda in a comprehension another name than later versions, and the plan contains that name.
(dear,) = [trades.filter(lambda trade, limit=limit: trade["price"] > limit) for limit in [103]]

outputs = {
    "seen": trades.select("number"),
    "dear": dear.select("number"),
    "tumbling": by_symbol.tumbling("2m").agg(*measures, cep.ohlc("price")).final(),
    "hopping": by_symbol.hopping("3m", every="1m").agg(*measures).final(),
    "sliding": by_symbol.sliding("1m").agg(*measures).final(),
    "sessions": by_symbol.session("25s").agg(*measures).final(),
    "counted": by_symbol.count_window(4).agg(*measures).final(),
    "running": averages,
    "crossings": averages.group_by("symbol").crossing("price", "slow"),
    "interval": by_symbol.interval_join(quotes, before="25s", after="15s"),
    "asof": by_symbol.asof_join(quotes, tolerance="1m"),
    "table": by_symbol.table_join(companies),
    "rebounds": by_symbol.match(rebound),
}
for name, stream in outputs.items():
    stream.to(f"out-{name}", exactly_once=True)

if __name__ == "__main__":
    app.main()
