SELECT _ts AT TIME ZONE 'pst' a, _ts AT TIME ZONE 'BST' b, _ts AT TIME ZONE 'CET' c, _ts AT TIME ZONE 'NST' d, timezone('IST'::text, _ts) e FROM t ORDER BY id
SELECT _ts AT TIME ZONE 'UTC+3' a, _ts AT TIME ZONE '+05:45' b, _ts AT TIME ZONE '-7' c, _ts AT TIME ZONE 'GMT+13' d, _ts AT TIME ZONE 'EST5EDT' e, _ts AT TIME ZONE 'Z' f FROM t ORDER BY id
SELECT _ts AT TIME ZONE INTERVAL '-03:30' a, _ts::timestamp AT TIME ZONE INTERVAL '4 hours' b, _ts::date AT TIME ZONE 'Asia/Tokyo' c, '2026-05-01 10:00' AT TIME ZONE 'JST' d FROM t ORDER BY id
SELECT _ts AT TIME ZONE CASE WHEN ok THEN 'Asia/Tokyo' WHEN NOT ok THEN 'UTC' END a FROM t ORDER BY id
SELECT _ts AT TIME ZONE CASE WHEN ok THEN 'PST' END a FROM t ORDER BY id -- rejected
SELECT timestamptz '2026-08-01 09:00:00 CST' a, '2026-08-01 09:00 cest'::timestamptz b, timestamptz '2026-08-01 09:00:00 UTC+3' c, timestamptz '2026-08-01 09:00:00 ACST' d, '09:00 PST' e
SELECT id FROM t WHERE _ts > '2026-10-25 02:00:00 CET' ORDER BY id
SELECT ('2026-08-0' || id || ' 09:00:00 PST')::timestamptz a FROM t ORDER BY id -- rejected
SELECT ('2026-08-0' || id || ' 09:00:00 UTC')::timestamptz a, ('2026-08-0' || id || ' 09:00:00 Asia/Tokyo')::timestamptz b FROM t ORDER BY id
SET TIME ZONE 'europe/berlin'
SELECT _ts, _ts::text a, _ts::date b, _ts::timestamp c, ARRAY[_ts] d, _ts AT TIME ZONE current_setting('TimeZone') e FROM t ORDER BY id
SELECT _ts + INTERVAL '1 day' a, _ts + INTERVAL '24 hours' b, _ts - timestamptz '2026-01-01' c, _ts - lag(_ts) OVER (ORDER BY id) d, DATE '2026-06-01' - _ts e, _ts - '2026-06-01' f FROM t ORDER BY id
SELECT date_trunc('hour', _ts), count(*) FROM t GROUP BY date_trunc('hour', _ts) ORDER BY 1
SELECT date_trunc('hour', _ts), count(DISTINCT s), date_trunc('hour', max(_ts)) b FROM t GROUP BY date_trunc('hour', _ts) ORDER BY 1
SELECT date_trunc('month', _ts) a, _ts::date b, count(*), max(_ts) - min(_ts) c FROM t GROUP BY 1, 2 ORDER BY 1, 2
SELECT _ts - INTERVAL '1 month' a, _ts - INTERVAL '30 days' b, _ts - INTERVAL '720 hours' c FROM t ORDER BY id
SELECT date_trunc('week', _ts) a, count(*) FROM t GROUP BY 1 ORDER BY 1
SELECT date_trunc('year', _ts) a, count(*) FROM t GROUP BY 1 ORDER BY 1
SELECT date_bin('1 day', _ts, '2000-01-01') a, count(*) FROM t GROUP BY 1 ORDER BY 1
SELECT date_bin('1 day', _ts::timestamp, '2000-01-01') a, date_trunc('hour', INTERVAL '-1 day -02:30:10') b FROM t ORDER BY id
SELECT id FROM t WHERE _ts >= DATE '2026-01-01' AND _ts < '2026-10-25 02:15' ORDER BY id
SELECT id FROM t WHERE _ts >= date_trunc('hour', timestamptz '2026-10-25 00:40:00Z') ORDER BY id
SELECT timestamptz 'infinity' a, timestamptz '1800-01-01 00:00:00Z' b, timestamptz '12000-07-01 00:00:00Z' c, timestamptz '2026-03-29 02:30' d, timestamptz 'epoch' e
SELECT g FROM generate_series(timestamptz '2026-03-28', timestamptz '2026-03-31', INTERVAL '1 day') s(g) ORDER BY 1
SET TIME ZONE 'America/Havana'
SELECT date_trunc('day', _ts) a, count(*) FROM t GROUP BY 1 ORDER BY 1
SET TIME ZONE 'GMT-05:30'
SELECT date_trunc('hour', _ts) a, count(*), current_setting('timezone') b FROM t GROUP BY 1 ORDER BY 1
SET TIME ZONE -8
SELECT _ts::date a, min(_ts), current_setting('timezone') b FROM t GROUP BY 1 ORDER BY 1
SET TIME ZONE INTERVAL '+02:30' HOUR TO MINUTE
SELECT _ts, _ts::timestamp a, current_setting('timezone') b FROM t ORDER BY id
SET TIME ZONE 'CET'
SELECT _ts, _ts::timestamp a FROM t ORDER BY id
SET TIME ZONE 'UTC'
