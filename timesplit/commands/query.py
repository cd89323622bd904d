"""`timesplit query`: run a SQL query, and print the result as a table or JSON lines or write it to a file."""

import sys
from pathlib import Path

import click

from ..clients.node_address import NodeTarget
from ..clients.node_client import NodeClient
from .connection_options import node_options
from .data_warnings import show_warnings, strict_option
from .exact_rows import parse_rows
from .output_files import FORMATS, formulas_option, make_output_parameters, output_option, write_result
from .tables import show_table
from .time_options import is_local

ROWS_SHOWN = 100


@click.command(name="query")
@click.argument("statement")
@output_option
@click.option(
    "--format",
    "form",
    type=click.Choice(FORMATS),
    help="Format of the output file. Default: chosen by its extension, or else jsonl.",
)
@formulas_option
@strict_option
@node_options
def command(  # noqa: PLR0913 - one parameter per option
    statement: str,
    *,
    output: Path | None,
    form: str | None,
    escapes_formulas: bool,
    strict: bool | None,
    address: NodeTarget,
    is_json: bool,
) -> None:
    """Run a SQL query such as 'SELECT symbol, avg(price) FROM trades GROUP BY symbol'. Use - to read it from stdin."""
    file_query = make_output_parameters(output, form, escapes_formulas=escapes_formulas)
    if is_local():
        raise click.UsageError(
            "--local does not apply to SQL. Convert times in the statement, as in _ts AT TIME ZONE 'Europe/Berlin'."
        )
    text = sys.stdin.read() if statement == "-" else statement
    client = NodeClient(address)
    query = {} if strict is None else {"strict": str(strict)}
    if output is not None:
        write_result(client, "/sql", query | file_query, output, body={"q": text})
        return
    with client.stream("/sql", {**query, "format": "jsonl"}, body={"q": text}) as response:
        show_warnings(response.warnings)
        if is_json:
            for chunk in response.iter_chunks():
                sys.stdout.buffer.write(chunk)
            show_warnings(response.late_warnings)
            return
        lines = response.read().splitlines()
        show_warnings(response.late_warnings)
    rows = parse_rows(client, text, lines[:ROWS_SHOWN])
    if not rows and _is_change(text):
        click.echo("Done.")
        return
    if list(rows[0] if rows else ()) == ["explain_key", "explain_value"]:
        click.echo("\n".join(str(row["explain_value"]) for row in rows))
        return
    show_table(rows, null_text="NULL")
    if len(lines) > ROWS_SHOWN:
        click.secho(
            f"… and {len(lines) - ROWS_SHOWN:,} more rows. Use --json or --output to get all of them.", dim=True
        )


def _is_change(text: str) -> bool:
    from query.materialized.definition.statements import is_view_statement  # imported lazily to keep startup fast

    return is_view_statement(text)
