// Prints the results of node-postgres for the topics of postgres_node.py as JSON. The argument is the URL.
const { Client } = require("pg");

async function main() {
  const client = new Client(process.argv[2]);
  await client.connect();
  const run = (text, values, name) =>
    client.query({ text, values, name, rowMode: "array" }).then((result) => result.rows, (error) => error.code);
  const found = {
    factors: await run("SELECT sum(qty) * $1, max(price) * $1, max(qty) / $2 FROM trades WHERE qty < $3", [0.25, 2, 6]),
    bound: await run("SELECT symbol FROM trades WHERE qty < 4 GROUP BY 1 HAVING sum(qty) > $1 ORDER BY 1", [1.5]),
    id: await run("SELECT qty + $1 FROM trades WHERE _key = $2", [2, Buffer.from("k9")]),
    time: await run("SELECT _ts + $1 * interval '1 hour' FROM trades WHERE _ts = $2", [1.5, new Date(1.7e12)]),
    lists: await run("SELECT qty FROM trades WHERE symbol = ANY($1) AND open = $2 LIMIT $3", [["ACME"], true, 5]),
    json: await run("SELECT json_build_object('qty', qty) FROM trades WHERE price = $1", [1.5]),
    fraction: await run("SELECT 1 FROM trades WHERE qty = $1", [6.5]),
    retried: [await run("SELECT n FROM secret", [], "named"), await run("SELECT n FROM secret", [], "named")],
  };
  console.log(JSON.stringify(found));
  await client.end();
}

main();
