-- The listener describes `oid` as `bigint`, and `regproc` and "char" as `text`, so these statements cast them.
SELECT typname, typinput::text AS i, typsend::oid::int8 AS s, typmodin::int4 AS m, typalign::text AS a, typbyval FROM pg_type WHERE oid IN (16, 25, 1016, 1184, 1700) ORDER BY typreceive
SELECT typname, typmodin = 0 AS a, typmodin <> '-'::regproc AS b, typinput = 'pg_catalog.array_in'::regproc AS c, typinput = 'range_in'::regproc AS d, typreceive IN (2400, 2414) AS e, typsend > typreceive AS f FROM pg_type WHERE oid IN (25, 1016, 1700) ORDER BY oid
SELECT proname, pronargs, format_type(prorettype, NULL) FROM pg_proc WHERE oid IN (SELECT typreceive FROM pg_type WHERE oid IN (20, 1016)) ORDER BY 1
SELECT proname FROM (SELECT typsend AS f FROM pg_type WHERE oid = 701) s JOIN pg_proc p ON s.f = p.oid
SELECT f::text AS name FROM (SELECT typinput AS f FROM pg_type WHERE oid IN (16, 25, 1016) ORDER BY 1 LIMIT 1) s
SELECT 2414::regproc::text AS a, 'textrecv'::regproc::oid::int8 AS b, 0::regproc::text AS c, 'pg_class'::regclass::oid::int8 AS d, 1247::regclass::text AS e
SELECT 'missing'::regproc::oid
SELECT format_type(1043, 14) AS a, format_type(1231, 655366) AS b, format_type(1184, 3) AS c, format_type(20, -1) AS d, format_type(NULL, NULL) AS e, format_type(2278, NULL) AS f
SELECT 'int'::regtype::text AS a, 'varchar(3)'::regtype::text AS b, to_regtype('int8')::text AS c, to_regclass('pg_type')::text AS d, to_regnamespace('missing')::text AS e
SELECT column_name, numeric_precision, numeric_precision_radix, numeric_scale, datetime_precision, character_octet_length FROM information_schema.columns WHERE table_name = 't' AND column_name IN ('_ts', 'n', 'x', 's') ORDER BY 1
SELECT attname, attbyval, attalign::text AS a, attstorage::text AS s, attcollation::int8 AS c FROM pg_attribute WHERE attrelid = 't'::regclass AND attname IN ('_key', 'n', 's', 'ok') ORDER BY 1
SELECT k.word, catdesc FROM pg_get_keywords() k WHERE word LIKE 'se%' ORDER BY 1
SELECT relname, a.privilege_type FROM pg_class c LEFT JOIN LATERAL aclexplode(c.relacl) a ON true WHERE c.oid = 't'::regclass
SELECT abbrev, utc_offset, is_dst FROM pg_timezone_names WHERE name = 'Asia/Kolkata'
SELECT has_column_privilege('t', 'n', 'SELECT') AS a, has_table_privilege('t', 'insert, select') AS b, has_table_privilege(7, 'select') IS NOT FALSE AS c, has_database_privilege(current_database(), 'CONNECT') AS d
SELECT has_schema_privilege('missing', 'usage')
SELECT rolname, pg_get_userbyid(oid), oid::regrole::text AS r FROM pg_roles WHERE rolname = current_user
SELECT count(*) FROM pg_stat_replication WHERE backend_start < now() - write_lag
SELECT typinput::text FROM pg_type WHERE oid IN (16, 25, 1016) ORDER BY typinput
SELECT max(typinput)::int8 AS a, min(y.tableoid)::int8 AS b, 'PG_Type'::regclass::text AS c FROM pg_type y WHERE oid IN (16, 25, 1016)
SELECT * FROM (SELECT length(version) > 0 AS a FROM version()) v
