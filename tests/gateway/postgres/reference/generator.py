"""Generates valid PostgreSQL over the table `t` from a typed grammar. `<name>` stands for a symbol of the grammar."""

import re
from random import Random

ZONES = ["UTC", "Europe/Berlin", "America/New_York", "Asia/Kolkata"]
_SYMBOL = re.compile(r"<([a-z]+)>")


def split_choices(text: str) -> list[str]:
    return [one.strip() for one in re.split(r";|\n", text) if one.strip()]


LEAVES = {
    "int": "n; n; id; 7; (-3); n::int; id::smallint; 100",
    "small": "0; 1; 2; 3; (-1); id::int",
    "float": "x; x; 2.5::float8; n::float",
    "numeric": "2.5; (-0.45); 100.0; n::numeric; x::numeric(12, 2)",
    "text": "s; s; tag; 'a'::text; 'l'::text",
    "bool": "ok; ok; true",
    "time": "_ts; _ts; _ts; timestamptz '2026-03-29 02:30'; '2026-10-25 02:30'::timestamptz",
    "local": "_ts::timestamp; timestamp '2026-01-31 10:00:00.5'",
    "date": "_ts::date; date '2026-02-28'; date '20260329'",
    "interval": "interval '1 day'; interval '90 minutes'; interval '1 month'; interval '-36 hours'; "
    "interval '1 month - 1 day'; interval '30 weeks'",
    "json": "doc::json; doc::jsonb",
    "array": "ARRAY[n, id]; ARRAY[1, 3, 7]::bigint[]",
    "order": "ASC; DESC; DESC; DESC NULLS LAST; NULLS FIRST",
    "compare": "=; !=; <; >=",
    "zone": "'UTC'; 'Europe/Berlin'; 'Asia/Tokyo'; 'UTC+3'; 'PST'; 'CET'; '+02:00'",
    "unit": "second; minute; hour; day; week; month; quarter; year",
    "part": "second; minute; hour; day; dow; isodow; doy; week; month; quarter; year; isoyear; epoch; milliseconds",
    "span": "second; minute; hour; day; month; epoch",
    "like": r"'%l%'; 'a'; '_t_%'; '%\%%'; 'h%'; '%1_l%'",
    "pattern": r"'l+'; '^\w+'; '\d+'; '1.l'; '(\w+) (\w+)'; '[[:upper:]]'; '\s'; 'a|b'; '2$'",
    "format": "'YYYY-MM-DD'; 'HH24:MI:SS'; 'Mon DD, YYYY'; 'IYYY-IW'; 'FMDay HH12 AM'; 'YYYY\"Q\"Q'; 'Month'; 'SS.MS'",
    "digits": "'FM$999,990.00'; '$9990'; '\"n = \"990.9\" units\"'",
    "key": "'a'; 'b'; 'l'",
    "keys": "'{b,c}'; '{l,-1}'; '{}'; ARRAY['a']; ARRAY['l', '0']; ARRAY[tag]",
    "document": """'{"a": 1.0}'; '{"b": {}}'; '{"l": [2]}'; '[null]'; '{}'; '1'""",
    "frame": "ORDER BY id; PARTITION BY tag ORDER BY id; ORDER BY n DESC, id ROWS 1 PRECEDING; ORDER BY x DESC, id",
}
GROUPS = {
    "number": "<int>; <int>; <float>; <numeric>",
    "exact": "<int>; <int>; <text>; <bool>; <time>; <date>",
    "any": "<int>; <int>; <float>; <numeric>; <text>; <text>; <bool>; <time>; <local>; <date>; <interval>; <json>",
    "aggregate": """
        count(<exact>); count(DISTINCT <exact>); sum(<number>); avg(<number>); min(<number>); max(<text>); max(<time>)
        sum(<int>) / count(*); count(*) / 2; max(<int>) / 2; 100 * count(*) FILTER (WHERE <bool>) / count(*)
        round(avg(<int>), 2); stddev(<number>); var_pop(<number>); corr(<float>, id); bool_and(<bool>)
        string_agg(<text>, ',' ORDER BY n <order>, id); array_agg(<int> ORDER BY x <order>, id); sum(<interval>)
        percentile_cont(0.25) WITHIN GROUP (ORDER BY <number>); percentile_disc(0.5) WITHIN GROUP (ORDER BY <int> DESC)
        percentile_cont(0.25) WITHIN GROUP (ORDER BY <time> - <time>)
        json_agg(<int> ORDER BY id); max(<time>) - min(<time>); sum(CASE WHEN <bool> THEN 1 ELSE 0 END) / 2""",
    "window": """
        rank() OVER (ORDER BY <exact> <order>); row_number() OVER (<frame>) / 2; sum(<number>) OVER (<frame>)
        lag(<exact>) OVER (<frame>); avg(<int>) OVER (<frame>); ntile(3) OVER (<frame>); sum(<int>) OVER () / 4
        count(<exact>) OVER (ORDER BY <time> <order> RANGE interval '1 day' PRECEDING)
        first_value(<int>) OVER (<frame>); percent_rank() OVER (ORDER BY <int> <order>)""",
    "query": """
        SELECT <aggregate> FROM t; SELECT <aggregate> FROM t WHERE <bool>; SELECT id, <window> FROM t ORDER BY t.id
        SELECT <exact> AS g, <aggregate> FROM t GROUP BY 1 ORDER BY 1 <order>; SELECT id FROM t WHERE <bool> ORDER BY id
        SELECT id, <exact> AS V FROM t ORDER BY v <order>, id LIMIT 4
        SELECT DISTINCT ON (tag) tag, id, <exact> AS v FROM t ORDER BY tag <order>, v <order>, id
        WITH c AS (SELECT id, <number> AS v FROM t) SELECT v / 2, v + 1 FROM c ORDER BY id
        SELECT v / 4 FROM (SELECT sum(<int>) AS v FROM t GROUP BY tag) g ORDER BY 1 <order>
        SELECT <int> FROM t UNION SELECT <int> FROM t ORDER BY 1 <order>
        SELECT count(*) / 2, count(b.v) FROM t a LEFT JOIN (SELECT <int> AS v FROM t) b ON a.id = b.v
        SELECT id, (SELECT <aggregate> FROM t WHERE id <= o.id) FROM t o ORDER BY o.id
        SELECT tag, count(*) FROM t GROUP BY ROLLUP (tag) HAVING sum(<int>) / 2 > 1 ORDER BY 1 <order>, 2
        SELECT date_trunc('<unit>', _ts), count(*), sum(n) FROM t WHERE _ts <compare> '2026-01-01' GROUP BY 1 ORDER BY 1
        SELECT extract(epoch FROM <time>)::bigint / 3600 * 3600, max(x) FROM t GROUP BY 1 ORDER BY 1 DESC""",
}
BRANCHES = {
    "int": """
        (<int> + <int>); (<int> * <int>); (<int> / 2); (<int> / nullif(<int>, 0)); (<int> % 4); (id / <int>); (- <int>)
        abs(<int>); mod(<int>, 3); <float>::bigint; <numeric>::bigint; <bool>::int; length(<text>); octet_length(<text>)
        strpos(<text>, <text>); ascii(<text>); coalesce(<int>, <int>); greatest(<int>, <int>); (<date> - <date>)
        CASE WHEN <bool> THEN <int> ELSE <int> END; (<int> & 6); cardinality(<array>); (<array>)[<small>]
        array_length(<array>, 1); width_bucket(<float>, 0, 10, 4); extract(<part> FROM <time>)::bigint""",
    "float": """
        (<float> + <number>); (<float> * <number>); (<float> / 4); (<number> / nullif(<float>, 0)); round(<float>)
        floor(<float>); ceil(<int>); trunc(<float>); sign(<float>); sqrt(abs(<float>)); ln(abs(<float>) + 1)
        power(<int>, 2); <number>::float8; date_part('<part>', <time>); least(<float>, <number>); round(<int>)""",
    "numeric": """
        (<numeric> + <int>); (<numeric> * <numeric>); (<int> / 4.0); (<numeric> / 8); (<numeric> % 2); round(<numeric>)
        round(<numeric>, <small>); round(<float>::numeric, 2); trunc(<numeric>, 1); floor(<numeric>); abs(<numeric>)
        extract(<part> FROM <time>); extract(<part> FROM <local>); extract(<span> FROM <interval>); <int>::numeric""",
    "text": r"""
        (<text> || <text>); (<text> || <int>); concat(<exact>, <float>); concat_ws('-', <text>, <int>); upper(<text>)
        lower(<text>); initcap(<text>); substr(<text>, <small>, 3); substring(<text> FROM <small>); btrim(<text>)
        left(<text>, <small>); right(<text>, <small>); trim(BOTH 'ld' FROM <text>); lpad(<text>, 5, '*'); md5(<text>)
        replace(<text>, <text>, '+'); split_part(<text>, ' ', 2); reverse(<text>); translate(<text>, 'lo', '1')
        substring(<text> FROM <pattern>); regexp_replace(<text>, <pattern>, '[\&]'); <text>::varchar(3)
        regexp_replace(<text>, <pattern>, '', 'gi'); <exact>::text; <float>::text; <interval>::text; <array>::text
        to_char(<time>, <format>); to_char(<date>, <format>); (doc::json ->> 'a'); (<json> -> 'b' ->> 'c')
        to_char(<int>, <digits>); to_char(<time>, 'TMDay TMMon')
        convert_from(_key, 'UTF8'); encode(_key, 'hex'); array_to_string(<array>, ','); nullif(<text>, '')
        format('%s: %s', <exact>, <int>); (string_to_array(<text>, ' '))[<small>]; repeat(<text>, <small>)""",
    "bool": """
        (<int> <compare> <number>); (<text> <compare> <text>); (<time> <compare> <time>); (<time> <compare> <date>)
        (<time> >= '2026-03-29 02:00'); (<local> < <time>); (<interval> <compare> <interval>); (<any> IS NULL)
        (<bool> AND <bool>); (<bool> OR <bool>); (NOT <bool>); (<bool> IS NOT TRUE); (<int> IN (3, 7, NULL))
        (<int> BETWEEN 0 AND <number>); (<text> LIKE <like>); (<text> ILIKE <like>); (<text> ~ <pattern>)
        (<text> !~* <pattern>); (<int> = ANY(<array>)); (<int> IS DISTINCT FROM <int>); ((<int>, <text>) IS NULL)
        ((<int>, <text>) <compare> (3, 'b')); (<array> @> <array>); starts_with(<text>, <text>)
        (<json>::jsonb @> <document>); (<json>::jsonb <@ <json>::jsonb); (<json>::jsonb ? <key>)
        (<json>::jsonb ?| <keys>); (<json>::jsonb ?& <keys>); (<text> ILIKE ANY (ARRAY[<like>, <like>]))
        (<text> NOT LIKE ALL (ARRAY[<like>, tag]))""",
    "time": """
        (<time> + <interval>); (<time> - <interval>); date_trunc('<unit>', <time>); date_trunc('day', <time>, <zone>)
        (<local> AT TIME ZONE <zone>); <date>::timestamptz; <local>::timestamptz; to_timestamp(<int>)
        date_bin('6 hours', <time>, timestamptz '2000-01-01'); date_trunc('<unit>', <date>); least(<time>, <time>)""",
    "local": """
        (<time> AT TIME ZONE <zone>); <time>::timestamp; (<local> + <interval>); (<date> + <interval>)
        date_trunc('<unit>', <local>); (<date> + <time>::time)""",
    "date": """
        <time>::date; <local>::date; (<date> + <small>); make_date(2026, 2, id::int); date(<time>)
        to_date(to_char(<time>, 'DD.MM.YYYY'), 'DD.MM.YYYY')""",
    "interval": """
        (<time> - <time>); (<local> - <local>); (<interval> * <small>); (<interval> / 2); (<interval> * 1.5)
        (<interval> + <interval>); age(<time>, <time>); (<small> || ' hours')::interval""",
    "json": """
        (<json> -> <key>); (<json> -> 'l' -> 0); json_build_object('v', <exact>); json_build_array(<float>, <text>)
        to_json(<exact>); (<json> #> <keys>)""",
    "array": "ARRAY[<int>, id]; (<array> || <array>); array_append(<array>, n); (<array>)[<small>:2]",
}


def _expand(template, chance, depth):
    def choose(found):
        if (name := found[1]) in GROUPS:
            return _expand(chance.choice(split_choices(GROUPS[name])), chance, depth)
        if name in BRANCHES and chance.random() < depth:
            return _expand(chance.choice(split_choices(BRANCHES[name])), chance, depth - 1)
        return chance.choice(split_choices(LEAVES[name]))

    return _SYMBOL.sub(choose, template)


def generate(seed, count, depth=1.5):
    """Return `count` statements, and those that set their zones. The fraction of `depth` is the chance of a level."""
    chance, statements = Random(seed), []
    for zone in ZONES:
        statements.append(f"SET TIME ZONE '{zone}'")
        for _ in range(count // len(ZONES)):
            is_query = chance.random() < 0.35
            template = "<query>" if is_query else "SELECT id, <any> FROM t ORDER BY t.id"
            statements.append(_expand(template, chance, depth - 0.7 * is_query))
    return statements
