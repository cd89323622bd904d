"""The table of what the analysis knows about DuckDB's functions. Pure.

To add a function, put its name into the row of `FUNCTIONS` that describes it, or add a row. A function without a row
has no trait, and its result has no value of its arguments. `tests/query/sql/analysis/test_functions.py` compares the
table with DuckDB's catalog. This module imports nothing from the package, so that every layer can read it.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, Flag, auto
from typing import Final, NamedTuple, TypeVar

Operand = TypeVar("Operand")


class Flow(Enum):
    """How the values of a function's sources reach its result without a change."""

    NONE = auto()
    RETURNS = auto()
    """The result is one of the values, as in `max(a)`."""
    LISTS = auto()
    """The result is a list of the values, as in `list(a)`."""
    PACKS = auto()
    """The result is a struct of the values."""
    EXTRACTS = auto()
    """The result is an element or a member of the source."""
    KEEPS = auto()
    """The result is a list with elements of the sources, as in `list_sort(a)`."""
    MAPS = auto()
    """The result has the values of a lambda."""
    CONTAINS = auto()
    """The result may have the values, but its shape depends on the arguments."""


class Sources(Enum):
    """The arguments to which a function's flow and the trait `EDITS` apply."""

    FIRST = auto()
    ALL = auto()
    AFTER_FIRST = auto()
    FIRST_AND_THIRD = auto()

    def select(self, operands: Sequence[Operand]) -> Sequence[Operand]:
        match self:
            case Sources.FIRST:
                return operands[:1]
            case Sources.ALL:
                return operands
            case Sources.AFTER_FIRST:
                return operands[1:]
            case Sources.FIRST_AND_THIRD:
                return operands[::2]


class Trait(Flag):
    NONE = 0

    AGGREGATE = auto()
    """It is an aggregate, or a macro that calls one."""
    MERGEABLE = auto()
    """The aggregate's result is its whole state."""
    PER_ROW = auto()
    """It must see every row, because it is volatile or changes the number of rows."""
    UNNESTS = auto()
    """It changes the number of rows."""

    STRICT = auto()
    """It returns null if any argument is null."""
    SKIPS_NULLS = auto()
    """The aggregate ignores the rows in which its first argument is null."""

    ORDERS_FIRST = auto()
    """It orders the values or the elements of its first argument."""
    ORDERS_SECOND = auto()
    """It chooses rows by the order of its second argument."""
    ORDERS_ALL = auto()
    """It compares its arguments by size."""
    ORDER_SENSITIVE = auto()
    """Its result depends on the order in which it reads the rows."""
    TOP_N = auto()
    """It returns a list if a count follows the argument that it orders."""
    FRACTIONS = auto()
    """It returns a list if its second argument is a list."""

    ANY_TYPE = auto()
    """It accepts text as well as numbers."""
    ARITHMETIC = auto()
    """It computes with numbers."""
    UNIFIES = auto()
    """DuckDB converts all of its arguments to one type."""
    READS_SPELLING = auto()
    """Its result depends on how a number is written."""
    TAKES_TEXT = auto()
    """Its first argument is text. `length` lacks this trait, because it could mean bytes or characters."""
    LIST_OR_TEXT = auto()
    """It reads the elements of a list, but the characters of a text. `x IN tags` parses as `contains(tags, x)`."""
    FORMATS = auto()
    """It takes text, but also accepts a list or a struct, which it casts to text."""
    SERIALIZES = auto()
    """It writes its arguments as text, including the elements of lists and structs."""
    SEARCHES = auto()
    """It looks for its second argument in the first."""
    REGEX = auto()
    """Its second argument is a regular expression."""

    EDITS = auto()
    """It may return the text of its sources in part, or with changes."""
    NAMES_ARGUMENTS = auto()
    """Its result contains the SQL text of each argument that has no name."""
    TEXT_RESULT = auto()
    JSON_RESULT = auto()
    BYTES_RESULT = auto()
    COUNT_RESULT = auto()
    LIST_RESULT = auto()
    """It returns a list of its sources or of their elements, although its flow does not say so."""
    REDUCES = auto()
    """It makes one value of a list, with a lambda or with the aggregate that its second argument names."""


class Function(NamedTuple):
    """A row of the table. In `names`, spaces separate the functions, and `=` joins the synonyms of one function."""

    names: str
    traits: Trait
    flow: Flow = Flow.NONE
    sources: Sources = Sources.FIRST

    def list_names(self) -> list[str]:
        return self.names.replace("=", " ").split()


FUNCTIONS: Final = (
    # Aggregates.
    Function("list=array_agg", Trait.AGGREGATE | Trait.ANY_TYPE | Trait.ORDER_SENSITIVE, Flow.LISTS),
    Function("first=arbitrary last", Trait.AGGREGATE | Trait.ANY_TYPE | Trait.ORDER_SENSITIVE, Flow.RETURNS),
    Function(
        "max min",
        Trait.AGGREGATE | Trait.ANY_TYPE | Trait.MERGEABLE | Trait.ORDERS_FIRST | Trait.SKIPS_NULLS | Trait.TOP_N,
        Flow.RETURNS,
    ),
    Function(
        "arg_max=argmax=max_by arg_min=argmin=min_by",
        Trait.AGGREGATE | Trait.ANY_TYPE | Trait.ORDERS_SECOND | Trait.SKIPS_NULLS | Trait.TOP_N,
        Flow.RETURNS,
    ),
    Function(
        "arg_max_null arg_max_nulls_last arg_min_null arg_min_nulls_last",
        Trait.AGGREGATE | Trait.ANY_TYPE | Trait.ORDERS_SECOND | Trait.TOP_N,
        Flow.RETURNS,
    ),
    Function("any_value", Trait.AGGREGATE | Trait.ANY_TYPE | Trait.ORDER_SENSITIVE | Trait.SKIPS_NULLS, Flow.RETURNS),
    Function("mode", Trait.AGGREGATE | Trait.ANY_TYPE | Trait.SKIPS_NULLS, Flow.RETURNS),
    Function(
        "quantile_disc=quantile",
        Trait.AGGREGATE | Trait.ARITHMETIC | Trait.FRACTIONS | Trait.ORDERS_FIRST | Trait.SKIPS_NULLS,
        Flow.RETURNS,
    ),
    Function("median", Trait.AGGREGATE | Trait.ARITHMETIC | Trait.ORDERS_FIRST | Trait.SKIPS_NULLS, Flow.RETURNS),
    Function(
        "bitstring_agg combine_aggr decimal_average entropy geometric_mean json_group_structure kurtosis_pop lttb"
        " reservoir_quantile sem sum_no_overflow variant_group_array variant_group_object wavg weighted_avg",
        Trait.AGGREGATE,
    ),
    Function("histogram", Trait.AGGREGATE | Trait.ANY_TYPE | Trait.EDITS | Trait.SKIPS_NULLS),
    Function("count", Trait.AGGREGATE | Trait.ANY_TYPE | Trait.COUNT_RESULT | Trait.MERGEABLE | Trait.SKIPS_NULLS),
    Function("approx_count_distinct", Trait.AGGREGATE | Trait.ANY_TYPE | Trait.SKIPS_NULLS),
    Function("regr_avgx regr_avgy regr_count regr_sxx regr_sxy regr_syy", Trait.AGGREGATE | Trait.ARITHMETIC),
    Function("kahan_sum=fsum=sumkahan sum", Trait.AGGREGATE | Trait.ARITHMETIC | Trait.MERGEABLE | Trait.SKIPS_NULLS),
    Function(
        "approx_quantile avg=mean corr covar_pop covar_samp favg product quantile_cont regr_intercept regr_r2"
        " regr_slope stddev_pop stddev_samp=stddev var_pop var_samp=variance",
        Trait.AGGREGATE | Trait.ARITHMETIC | Trait.SKIPS_NULLS,
    ),
    Function("approx_top_k", Trait.AGGREGATE | Trait.EDITS | Trait.LIST_RESULT),
    Function("histogram_exact", Trait.AGGREGATE | Trait.EDITS),
    Function(
        "string_agg=group_concat=listagg",
        Trait.AGGREGATE
        | Trait.ORDER_SENSITIVE
        | Trait.EDITS
        | Trait.FORMATS
        | Trait.TEXT_RESULT
        | Trait.SKIPS_NULLS
        | Trait.READS_SPELLING
        | Trait.TAKES_TEXT,
    ),
    Function("count_star", Trait.AGGREGATE | Trait.MERGEABLE),
    Function(
        "bit_and bit_or bit_xor bool_and bool_or count_if=countif",
        Trait.AGGREGATE | Trait.MERGEABLE | Trait.SKIPS_NULLS,
    ),
    Function("json_group_array json_group_object", Trait.AGGREGATE | Trait.SERIALIZES | Trait.JSON_RESULT),
    Function("geomean kurtosis mad skewness", Trait.AGGREGATE | Trait.SKIPS_NULLS),
    # Choices and window functions.
    Function("if", Trait.ANY_TYPE, Flow.RETURNS, Sources.AFTER_FIRST),
    Function("greatest least", Trait.ANY_TYPE | Trait.ORDERS_ALL | Trait.UNIFIES, Flow.RETURNS, Sources.ALL),
    Function("ifnull", Trait.ANY_TYPE | Trait.UNIFIES, Flow.RETURNS, Sources.ALL),
    Function("lag lead", Trait.ANY_TYPE, Flow.RETURNS, Sources.FIRST_AND_THIRD),
    Function("first_value last_value nth_value", Trait.ANY_TYPE | Trait.ORDER_SENSITIVE, Flow.RETURNS),
    Function("nullif", Trait.ANY_TYPE | Trait.UNIFIES, Flow.RETURNS),
    # Lists and structs.
    Function(
        "array_append array_prepend flatten list_append list_prepend", Trait.LIST_RESULT, Flow.CONTAINS, Sources.ALL
    ),
    Function(
        "list_aggregate=aggregate=array_aggr=array_aggregate=list_aggr",
        Trait.ORDERS_FIRST | Trait.REDUCES,
        Flow.CONTAINS,
    ),
    Function("list_grade_up=array_grade_up=grade_up", Trait.ORDERS_FIRST, Flow.CONTAINS),
    Function("list_first list_last", Trait.ANY_TYPE, Flow.EXTRACTS),
    Function(
        "array_extract list_extract=list_element", Trait.ANY_TYPE | Trait.EDITS | Trait.LIST_OR_TEXT, Flow.EXTRACTS
    ),
    Function("unlist unnest", Trait.ANY_TYPE | Trait.PER_ROW | Trait.UNNESTS, Flow.EXTRACTS),
    Function("struct_extract", Trait.ANY_TYPE | Trait.READS_SPELLING, Flow.EXTRACTS),
    Function("list_any_value list_mode", Trait.EDITS, Flow.EXTRACTS),
    Function("list_max list_median list_min", Trait.ORDERS_FIRST, Flow.EXTRACTS),
    Function("list_concat=array_cat=array_concat=list_cat", Trait.NONE, Flow.KEEPS, Sources.ALL),
    Function(
        "array_reverse list_distinct=array_distinct list_filter=array_filter=filter list_reverse",
        Trait.ANY_TYPE,
        Flow.KEEPS,
    ),
    Function("list_slice=array_slice", Trait.ANY_TYPE | Trait.EDITS | Trait.LIST_OR_TEXT, Flow.KEEPS),
    Function("array_pop_back array_pop_front", Trait.EDITS | Trait.LIST_OR_TEXT, Flow.KEEPS),
    Function("list_select=array_select list_where=array_where", Trait.EDITS, Flow.KEEPS),
    Function("list_reverse_sort=array_reverse_sort list_sort=array_sort", Trait.ORDERS_FIRST, Flow.KEEPS),
    Function("array_value list_value=list_pack", Trait.ANY_TYPE, Flow.LISTS, Sources.ALL),
    Function("list_reduce=array_reduce=reduce", Trait.REDUCES, Flow.MAPS),
    Function("list_transform=apply=array_apply=array_transform=list_apply", Trait.NONE, Flow.MAPS),
    Function("row", Trait.ANY_TYPE, Flow.PACKS, Sources.ALL),
    Function("struct_pack", Trait.ANY_TYPE | Trait.NAMES_ARGUMENTS | Trait.READS_SPELLING, Flow.PACKS, Sources.ALL),
    # Arithmetic.
    Function("log10 log2 percentile_cont percentile_disc", Trait.ARITHMETIC),
    Function(
        "%=mod **=^=pow=power *=multiply +=add -=subtract / //=divide @=abs ceil=ceiling exp floor ln log round sign"
        " sqrt trunc",
        Trait.ARITHMETIC | Trait.STRICT,
    ),
    # Text.
    Function(
        "ltrim rtrim trim",
        Trait.ANY_TYPE | Trait.EDITS | Trait.TEXT_RESULT | Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT,
        Flow.CONTAINS,
    ),
    Function(
        "concat_ws",
        Trait.EDITS | Trait.FORMATS | Trait.TEXT_RESULT | Trait.READS_SPELLING | Trait.TAKES_TEXT,
        sources=Sources.ALL,
    ),
    Function("format printf", Trait.EDITS | Trait.FORMATS | Trait.TEXT_RESULT | Trait.TAKES_TEXT, sources=Sources.ALL),
    Function("overlay", Trait.EDITS | Trait.TEXT_RESULT | Trait.TAKES_TEXT, sources=Sources.ALL),
    Function(
        "regexp_replace",
        Trait.EDITS | Trait.TEXT_RESULT | Trait.REGEX | Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT,
    ),
    Function(
        "replace split_part",
        Trait.EDITS | Trait.TEXT_RESULT | Trait.SEARCHES | Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT,
    ),
    Function(
        "left lower=lcase right substring=substr upper=ucase",
        Trait.EDITS | Trait.TEXT_RESULT | Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT,
    ),
    Function(
        "lpad regexp_escape rpad strip_accents substring_grapheme",
        Trait.EDITS | Trait.TEXT_RESULT | Trait.READS_SPELLING | Trait.TAKES_TEXT,
    ),
    Function(
        "left_grapheme nfc_normalize reverse right_grapheme translate url_decode url_encode",
        Trait.EDITS | Trait.TEXT_RESULT | Trait.TAKES_TEXT,
    ),
    Function(
        "regexp_split_to_table",
        Trait.EDITS | Trait.PER_ROW | Trait.REGEX | Trait.READS_SPELLING | Trait.TAKES_TEXT | Trait.UNNESTS,
    ),
    Function("regexp_extract", Trait.EDITS | Trait.REGEX | Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT),
    Function(
        "regexp_extract_all string_split_regex=regexp_split_to_array=str_split_regex",
        Trait.EDITS | Trait.REGEX | Trait.READS_SPELLING | Trait.TAKES_TEXT,
    ),
    Function(
        "string_split=split=str_split=string_to_array",
        Trait.EDITS | Trait.SEARCHES | Trait.READS_SPELLING | Trait.TAKES_TEXT,
    ),
    Function("regexp_full_match regexp_matches", Trait.REGEX | Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT),
    Function(
        "!~~ !~~* ^@=starts_with suffix=ends_with ~~ ~~*",
        Trait.SEARCHES | Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT,
    ),
    Function("instr=position=strpos ~~~", Trait.SEARCHES | Trait.READS_SPELLING | Trait.TAKES_TEXT),
    Function("prefix", Trait.SEARCHES | Trait.TAKES_TEXT),
    Function("strptime", Trait.READS_SPELLING | Trait.STRICT | Trait.TAKES_TEXT),
    Function("char_length=character_length", Trait.STRICT | Trait.TAKES_TEXT),
    Function(
        "ascii damerau_levenshtein hamming=mismatches ilike_escape jaccard jaro_similarity jaro_winkler_similarity"
        " length_grapheme levenshtein=editdist3 like_escape not_ilike_escape not_like_escape try_strptime unicode=ord",
        Trait.TAKES_TEXT,
    ),
    # Others.
    Function(
        "array_push_back array_push_front list_intersect=array_intersect list_resize=array_resize",
        Trait.EDITS | Trait.LIST_RESULT,
        sources=Sources.ALL,
    ),
    Function(
        "list_zip=array_zip map map_concat map_entries map_extract=element_at map_extract_value"
        " map_from_entries map_keys map_to_pg_oid map_type_id_to_pg_oid map_values path_join remap_struct switch"
        " union_extract",
        Trait.EDITS,
        sources=Sources.ALL,
    ),
    Function("union_value", Trait.EDITS | Trait.NAMES_ARGUMENTS, sources=Sources.ALL),
    Function(
        "struct_insert struct_update", Trait.EDITS | Trait.NAMES_ARGUMENTS | Trait.READS_SPELLING, sources=Sources.ALL
    ),
    Function(
        "concat struct_concat struct_extract_at struct_values ||",
        Trait.EDITS | Trait.READS_SPELLING,
        sources=Sources.ALL,
    ),
    Function("typeof", Trait.ANY_TYPE),
    Function("to_json", Trait.ANY_TYPE | Trait.SERIALIZES | Trait.JSON_RESULT),
    Function(
        "fill list_histogram parse_dirname parse_dirpath parse_duckdb_log_message parse_filename"
        " parse_formatted_bytes parse_ident parse_path repeat",
        Trait.EDITS,
    ),
    Function("array_to_string list_string_agg", Trait.EDITS | Trait.SERIALIZES),
    Function("encode from_base64 unhex=from_hex", Trait.BYTES_RESULT),
    Function("octet_length", Trait.COUNT_RESULT | Trait.STRICT),
    Function("decode hex=to_hex", Trait.TEXT_RESULT),
    Function("md5", Trait.TEXT_RESULT | Trait.READS_SPELLING | Trait.STRICT),
    Function("->> json_extract_string", Trait.TEXT_RESULT | Trait.STRICT),
    Function("alias", Trait.NAMES_ARGUMENTS),
    Function("error random uuid=gen_random_uuid uuidv4 uuidv7 vector_type", Trait.PER_ROW),
    Function("generate_subscripts", Trait.PER_ROW | Trait.UNNESTS),
    Function(
        "list_contains=array_contains=array_has=list_has list_position=array_indexof=array_position=list_indexof",
        Trait.SEARCHES,
    ),
    Function("contains", Trait.SEARCHES | Trait.LIST_OR_TEXT | Trait.READS_SPELLING | Trait.STRICT),
    Function("array_to_json json_array json_object json_quote row_to_json", Trait.SERIALIZES | Trait.JSON_RESULT),
    Function("json json_merge_patch", Trait.JSON_RESULT),
    Function(
        "convert_to hash initcap postgres_matches quote_ident quote_literal quote_nullable struct_contains=struct_has"
        " struct_keys struct_position=struct_indexof to_date",
        Trait.READS_SPELLING,
    ),
    Function("length=len", Trait.LIST_OR_TEXT | Trait.READS_SPELLING | Trait.STRICT),
    Function("strftime strlen", Trait.READS_SPELLING | Trait.STRICT),
    Function(
        "age btrim date_diff date_part date_trunc datediff day dayofweek epoch epoch_ms epoch_us hour json_extract"
        " minute month quarter time_bucket timezone to_char to_timestamp week year",
        Trait.STRICT,
    ),
)
_BY_NAME: Final[Mapping[str, Function]] = {name: row for row in FUNCTIONS for name in row.list_names()}
_UNLISTED: Final = Function("", Trait.NONE)


def get_row(call: Mapping[str, object]) -> Function:
    """Return the row for a call, a method call or a window. Any other node gets a row without traits."""
    name = call.get("function_name")
    return _BY_NAME.get(name.lower(), _UNLISTED) if isinstance(name, str) else _UNLISTED


def select_names(traits: Trait, flow: Flow | None = None) -> frozenset[str]:
    """Return the names and synonyms of the functions that have all of some traits, and optionally a certain flow."""
    return frozenset(name for name, row in _BY_NAME.items() if traits in row.traits and flow in {None, row.flow})
