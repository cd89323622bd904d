-- Spellings of times and intervals
SELECT (date_trunc('month', _ts) + interval '1 month - 1 day')::date, _ts + '+1 day', _ts - '- 2 hours'::interval FROM t ORDER BY id
SELECT interval '+ 1 year -  2 mons + 3 days - 04:05:06.5', interval '- 1 day +02:00', interval '1.5 days - 1 hour ago', interval '-1 mons +1 day'
SELECT id, (id || ' months - ' || id || ' days')::interval, ('+' || id || ':30')::interval FROM t WHERE _ts - '20260101' < '3 months - 2 days' ORDER BY id
SELECT date '20260105', timestamp '20260105 093000', timestamp '20260105T0930', timestamp '2026-01-05 093000.25', time '093015', time '0930'
SELECT timestamptz '20260105T093000Z', timestamptz '20260105 09:30+0100', timestamptz '20260105T093000 -08:00', timestamptz '20260105T0930+01'
SELECT id FROM t WHERE _ts >= '20260105' AND _ts::date NOT IN ('20260308', '20260328') AND _ts::time < '120000' ORDER BY id
SELECT count(*), sum(n) FROM t WHERE _ts BETWEEN '20260101' AND '20260329T010000'
SELECT (20260100 + id)::text::date, ('2026010' || id || 'T1015')::timestamptz, ('10150' || id)::time, coalesce(s, '20260105') FROM t ORDER BY id
SELECT date '20260230'
SELECT timestamp '20260105 25:61'
SELECT timestamp '20260105 10:00:00 PM'
-- Percentiles of intervals
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY _ts - '2026-01-05 09:30+00'), percentile_cont(0.3) WITHIN GROUP (ORDER BY n * interval '1 month 1 hour' DESC) FROM t
SELECT tag, percentile_cont(0.9) WITHIN GROUP (ORDER BY n * interval '1 day') FILTER (WHERE id > 2)::text FROM t GROUP BY tag ORDER BY tag
SELECT percentile_cont(ARRAY[0, 0.25, NULL, 1]) WITHIN GROUP (ORDER BY id * interval '7 minutes') FROM t
SELECT percentile_cont(ARRAY[0.5]) WITHIN GROUP (ORDER BY _ts - _ts), percentile_cont(0.5) WITHIN GROUP (ORDER BY _ts - _ts) FROM t WHERE id > 8
SELECT extract(epoch FROM percentile_cont(0.5) WITHIN GROUP (ORDER BY id * interval '1 second')) / 2 FROM t
SELECT percentile_cont(1.5) WITHIN GROUP (ORDER BY _ts - _ts) FROM t
-- Series over the times of a row
SELECT id, (SELECT count(*) FROM generate_series(_ts::date, _ts::date + 2, '1 day') d) FROM t ORDER BY id
SELECT id, (SELECT max(d) FROM generate_series(_ts::timestamp, '20260401', '+ 3 days') d WHERE extract(isodow FROM d) < 6) FROM t ORDER BY id
SELECT id, d FROM t, generate_series(_ts, _ts + interval '1 hour', '45 minutes') d WHERE id < 3 ORDER BY id, d
-- Formats
SELECT to_char(x, 'FM$999,990.00'), to_char(x, '$9,999.99'), to_char(n, '"Total: "990" units"'), to_char(n, '$FM999'), to_char(x, '990D0 €') FROM t ORDER BY id
SELECT to_char(n, 'FM"$1 it''s \"9\" "000"G"'), to_char(x, '(90.9%)'), to_char(n, '999FM'), to_char(n, '\"9G999\"'), to_char(x, 'fm"#"9.99" fm"') FROM t ORDER BY id
SELECT to_char(n, '99"-"99') FROM t -- rejected
SELECT to_char(_ts, 'TMDy TMMon TMDay TMMonth|TMMONTH tmday|TMDD TMHH24 TMYYYY'), to_date('5 March 2026', 'DD TMMonth YYYY') FROM t ORDER BY id
-- Days across a change of clocks
SET TIME ZONE 'America/New_York'
SELECT g, g + interval '1 day', g + '2 days', interval '1 week' + g, g - interval '-1 day', g + interval '24 hours' FROM generate_series(timestamptz '2026-10-31 00:30', '2026-10-31 02:30', '1 hour') g ORDER BY g
SELECT g, g + interval '1 day', g - interval '1 day' FROM unnest(ARRAY['2026-03-07 02:30', '2026-03-09 02:30', '2026-11-02 01:30', 'infinity', NULL]::timestamptz[]) g ORDER BY g
SELECT timestamptz '2026-10-31 01:30' + interval '1 day', timestamptz '2026-09-30 01:30' + interval '1 month 2 days 10 minutes', timestamptz '2026-11-01 01:30-04' + interval '0 days'
SELECT id, timestamptz '2026-10-29 01:30' + id * interval '1 day', timestamptz '2026-11-01 01:30-04' + (id - 1) * interval '1 day 1 minute' FROM t ORDER BY id
SELECT count(*) FROM t WHERE _ts + interval '7 days 4 hours' > '2026-11-01 01:15-04' AND _ts > timestamptz '2026-01-02' - interval '1 day'
SELECT * FROM generate_series(timestamptz '2026-10-31 01:30', '2026-11-02 01:30', '1 day')
SELECT generate_series(timestamptz '2026-10-31 01:30', '2026-11-01 01:45-04', interval '1 day')
SELECT * FROM generate_series(timestamptz '2026-11-01 01:30-04', '2026-11-03', '1 day') WITH ORDINALITY g(d, i)
SELECT id, (SELECT max(d) FROM generate_series(_ts::date, _ts::date + 2, '1 day') d) FROM t ORDER BY id
SELECT string_agg(c::text, ' ' ORDER BY g) FROM (SELECT g, count(*) OVER (ORDER BY g RANGE interval '1 day' PRECEDING) c FROM generate_series(timestamptz '2026-03-07', '2026-03-10', '23 minutes') g) w
SELECT string_agg(c::text, ' ' ORDER BY g) FROM (SELECT *, count(*) OVER (ORDER BY g RANGE BETWEEN '1 day' PRECEDING AND '1 day 1 hour' FOLLOWING) c FROM generate_series(timestamptz '2026-10-30 23:00', '2026-11-02 04:00', '23 minutes') g) w
SELECT string_agg(c::text, ' ' ORDER BY g) FROM (SELECT g, count(*) OVER (PARTITION BY extract(minute FROM g) < 5 ORDER BY g DESC RANGE BETWEEN '1 day' PRECEDING AND '1 day' FOLLOWING) c FROM generate_series(timestamptz '2026-03-07', '2026-03-10', '23 minutes') g) w
SET TIME ZONE 'Europe/Berlin'
SELECT id, _ts + interval '211 days', _ts - interval '210 days' FROM t ORDER BY id
SELECT t.id, tag, sum(n) OVER w / 2 AS half, to_char(avg(x) OVER w, '990.0'), lag(s) OVER w FROM t WHERE id > 1 WINDOW w AS (ORDER BY _ts RANGE '1 day' PRECEDING) ORDER BY half, -id LIMIT 6
SELECT date_trunc('day', _ts) AS day, count(*), sum(count(*)) OVER (ORDER BY date_trunc('day', _ts) RANGE '1 month' PRECEDING) FROM t GROUP BY 1 HAVING count(*) > 0 ORDER BY day DESC
SELECT DISTINCT a.tag, count(*) OVER (PARTITION BY a.tag ORDER BY b._ts RANGE '90 days' PRECEDING) FROM t a LEFT JOIN t b ON a.n = b.id ORDER BY 1, 2
WITH c AS (SELECT id, _ts FROM t) SELECT count(*) OVER (ORDER BY _ts RANGE '1 day' PRECEDING), c.*, id + 1 AS next FROM c ORDER BY c.id
SELECT id, count(*) OVER (ORDER BY _ts::date RANGE '1 day' PRECEDING), count(*) OVER (ORDER BY _ts RANGE '23 hours' PRECEDING) FROM t ORDER BY id
SELECT a.*, count(*) OVER (ORDER BY a.g RANGE '1 day' PRECEDING), b.* FROM generate_series(timestamptz '2026-03-29 01:10', '2026-03-29 04:00', '50 minutes') b(h), LATERAL (VALUES (h), (h + interval '23 hours')) a(g) ORDER BY g
SET TIME ZONE 'America/Havana'
SELECT timestamptz '2025-11-01 00:00' + interval '1 day', g + interval '1 day' FROM unnest(ARRAY['2025-11-01 00:00']::timestamptz[]) g
-- Time zone databases disagree about this night, so only the equality of a constant and a column is recorded.
SELECT timestamptz '2026-10-31 00:00' + interval '1 day' = g + interval '1 day' FROM unnest(ARRAY['2026-10-31 00:00']::timestamptz[]) g
-- Series whose step has several parts, or is negative or computed
SET TIME ZONE 'America/New_York'
SELECT * FROM generate_series(timestamptz '2026-10-30 01:30', '2026-11-03', '1 day 0 hours')
SELECT * FROM generate_series(timestamptz '2026-10-30 01:10', '2026-11-04', '1 day 10 minutes')
SELECT generate_series(timestamptz '2026-11-04 01:30', '2026-11-01 01:45-04', '-1 day'), generate_series(timestamptz '2027-05-20 01:30', '2026-11-01 01:45-04', '-200 days')
SELECT id, d FROM t, generate_series(timestamptz '2026-10-26 01:30', '2026-11-02', n * interval '1 day') d WHERE id IN (2, 3, 6) ORDER BY id, d
SELECT * FROM generate_series(timestamptz '2026-11-01 00:00', '2026-11-01 03:00', '1 hour 10 minutes')
SET TIME ZONE 'UTC'
SELECT * FROM generate_series(timestamptz '2026-05-01', '2025-12-01', '-1 month -1 day')
-- Frames of months at the end of a month
SELECT g, count(*) OVER (ORDER BY g RANGE '1 month' PRECEDING), count(*) OVER (ORDER BY g::timestamp RANGE '1 month' PRECEDING), count(*) OVER (ORDER BY g::date RANGE '1 month' PRECEDING), count(*) OVER (ORDER BY g RANGE (SELECT interval '1 month') PRECEDING) FROM unnest(ARRAY['2026-02-28 12:00', '2026-03-28 23:00', '2026-03-29 01:00', '2026-03-31 01:00', 'infinity', NULL]::timestamptz[]) g ORDER BY g
SELECT string_agg(concat(a, '/', b), ' ' ORDER BY g) FROM (SELECT *, count(*) OVER (ORDER BY g RANGE BETWEEN '1 month' PRECEDING AND '1 month' FOLLOWING) a, count(*) OVER (ORDER BY g DESC RANGE BETWEEN '1 month 1 day' PRECEDING AND '1 month 1 hour' FOLLOWING) b FROM generate_series(timestamp '2026-01-27', '2026-04-02', '17 hours') g) w
WITH c AS (SELECT id, _ts FROM t) SELECT a.*, count(*) OVER (ORDER BY a._ts RANGE '1 month' PRECEDING), b.*, a.id + 1 AS next, * FROM c a JOIN c b USING (id) ORDER BY 1
SELECT id, tag, doc, c FROM (SELECT *, count(*) OVER (ORDER BY _ts RANGE '1 month' PRECEDING) c FROM t) w WHERE n > 0 ORDER BY id
-- Prefixes without a field, and the significant digits of floating-point numbers
SELECT to_char(_ts, 'FM"x"DD'), to_char(_ts, 'TM"DD"MM fm-DD'), to_char(_ts, 'DDFM'), to_char(_ts, 'FMDDFM'), to_char(_ts, 'Q""Q') FROM t ORDER BY id
SELECT to_char(x::float4, '9999999.999'), to_char(x::float4, 'FM9999990.099999" m"'), to_char(x::float4, '990.00000" m"'), to_char(x::float4, 'FM99.999990" m"'), to_char(x, '9,999,990.9999999999999999'), to_char(x * 1e9, 'FM9999999999999999.00') FROM t ORDER BY id
SELECT '{2026-01-05 10:00 PM}'::timestamp[], '{"2026-01-05 12:00 AM"}'::timestamptz[], '{12:01 pm}'::time[], timestamptz '20260105 1:05 PM +02'
SELECT v::timestamp, v::timestamptz, v::date FROM (VALUES ('2026-01-05 12:00 AM'), ('2026-01-05 12:30:01.5pm'), ('20260105 1:05 PM +02'), ('2026-01-05 9:05 am Europe/Berlin'), ('2026-01-05 21:05')) q(v)
SELECT timestamp '2026-01-05 13:00 PM'
SELECT count(*) FROM t WHERE _ts > '2025-12-31 11:45 AM'
SELECT count(*) FROM t WHERE _ts > '2025-12-31 11:45 PM'
SELECT interval 'P1D', interval 'PT1H30M', interval 'P1Y2M3W4DT5H6M7.5S', 'P-1Y2M-3DT-4H5M'::interval, interval 'PT', interval 'P1DT', interval 'PT36H'
SELECT interval 'P1.5Y', interval 'P0.3Y', interval 'P1.55M', interval 'P-1.5W', interval 'P.25D', interval 'PT1.5H0.5M', interval 'PT-0.0000016S', interval 'P1D1D1Y'
SELECT interval 'P0001-02-03T04:05:06', interval 'P00010203T040506', interval 'P0001-02', interval 'P2', interval 'PT04:05', interval 'P1DT04:05:06.5', interval 'P1--2-3T4H'
SELECT _ts + 'P1D', _ts - interval 'P1MT1H', time '10:00' + interval 'PT5M', _ts - timestamptz '2026-01-01' > 'P30D', date_bin('PT6H', _ts, timestamptz '2000-01-01') FROM t ORDER BY id
SELECT id FROM t WHERE _ts >= timestamptz '2026-03-29 12:00' - interval 'P1D' ORDER BY id
SELECT count(*) FROM generate_series(timestamptz '2026-03-28', timestamptz '2026-03-30', 'PT12H')
SELECT interval 'P'
SELECT interval 'p1d'
SELECT interval 'P1H'
SELECT interval 'P99999999999D'
SELECT timestamptz 'now' = now(), ' NOW '::timestamp = now()::timestamp, date 'now' = current_date, time 'now' = now()::time, 'now'::timestamptz(0) = now()::timestamptz(0)
SELECT date 'Today' - current_date, 'tomorrow'::date - 'yesterday', 'tomorrow' - current_date, timestamp 'yesterday' - 'today 10:00:01.5', date 'today 23:59' - date 'now'
SELECT timestamptz 'today' = date_trunc('day', now()), timestamptz 'tomorrow 9:30' = current_date + 1 + time '09:30', now() - 'now', now() BETWEEN 'today' AND 'tomorrow'
SELECT current_date IN ('yesterday', 'today'), coalesce(NULL::date, 'today') - current_date, greatest(current_date, 'tomorrow') - current_date, now()::time = 'now', extract(hour FROM timestamp 'today')
SELECT count(*) FROM generate_series(timestamp 'yesterday', 'tomorrow', interval 'P1D')
SELECT 'today', 'now'::text, count(*) FILTER (WHERE tag < 'today'), max(coalesce(tag, 'today')), 'P1D' FROM t
SELECT time 'today'
SELECT interval 'now'
SELECT timestamp 'now 10:00'
