import java.lang.reflect.Method;
import java.math.BigDecimal;
import java.sql.*;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Calendar;
import java.util.List;
import java.util.Set;
import java.util.TimeZone;
import java.util.TreeSet;
import java.util.concurrent.Callable;

/**
 * Checks Apache Arrow's JDBC driver against the topics of test_flight_clients.py. The argument is the URL.
 * It prints every failed check, and then the counts.
 */
public class JdbcChecks {
    /** The methods that throw whatever the server does, because the driver does not implement them. */
    static final Set<String> NOT_IMPLEMENTED = Set.of(
        "ownInsertsAreVisible", "ownUpdatesAreVisible", "ownDeletesAreVisible",
        "othersInsertsAreVisible", "othersUpdatesAreVisible", "othersDeletesAreVisible",
        "insertsAreDetected", "updatesAreDetected", "deletesAreDetected", "supportsResultSetHoldability");
    static final Instant START = Instant.ofEpochMilli(1_700_000_000_000L);
    static final String TRADES = "\"timesplit\".\"main\".\"trades\"";
    static final String EARLIEST = "SELECT min(_ts) FROM trades";

    static String url;
    static Connection connection;
    static DatabaseMetaData meta;
    static int checks, failed;

    interface Binder {
        void bind(PreparedStatement statement) throws SQLException;
    }

    interface RowReader {
        Object read(ResultSet row) throws SQLException;
    }

    public static void main(String[] arguments) throws Exception {
        // The driver's threads would otherwise keep the JVM running.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        TimeZone.setDefault(TimeZone.getTimeZone("UTC"));
        url = arguments[0];
        connect("metadata", JdbcChecks::callEveryMetadataMethod);
        connect("capabilities", JdbcChecks::checkCapabilities);
        connect("catalog", JdbcChecks::checkCatalog);
        connect("parameters", JdbcChecks::checkParameters);
        checkTypedCasts();
        checkCatalogOption();
        connect("errors", JdbcChecks::checkErrors);
        connect("DBeaver", JdbcChecks::replayDbeaver);
        connect("Tableau", JdbcChecks::replayTableau);
        TimeZone.setDefault(TimeZone.getTimeZone("Asia/Tokyo"));
        connect("time zone", JdbcChecks::checkAnotherTimeZone);
        System.out.println(checks + " checks, " + failed + " failed");
        System.exit(0);
    }

    /** Runs checks on a new connection, and checks that it closes without an error. */
    static void connect(String name, Runnable work) {
        check(name, "closed", () -> {
            try (Connection opened = DriverManager.getConnection(url)) {
                connection = opened;
                meta = connection.getMetaData();
                work.run();
            }
            return "closed";
        });
    }

    static void callEveryMetadataMethod() {
        Set<String> threw = new TreeSet<>();
        Method[] methods = DatabaseMetaData.class.getMethods();
        for (Method method : methods) {
            for (boolean isFiltered : new boolean[] {false, true}) {
                try {
                    if (method.invoke(meta, makeArguments(method, isFiltered)) instanceof ResultSet result) {
                        rows(result);
                    }
                } catch (ReflectiveOperationException | SQLException error) {
                    threw.add(method.getName());
                    report(describe(error).endsWith("todo: implement this method"), method + ": " + describe(error));
                }
            }
        }
        System.out.println("Called " + methods.length + " DatabaseMetaData methods.");
        check("methods that throw", new TreeSet<>(NOT_IMPLEMENTED), () -> threw);
    }

    /** Returns arguments that select the table `trades` if `isFiltered`, and otherwise everything. */
    static Object[] makeArguments(Method method, boolean isFiltered) {
        String[] path = {"timesplit", "main", "trades"};
        boolean needsTable = method.getName().matches(".*(Keys|CrossReference)");
        Class<?>[] types = method.getParameterTypes();
        Object[] values = new Object[types.length];
        for (int i = 0; i < types.length; i++) {
            if (types[i] == String.class) {
                boolean isColumn = i == 3 && types.length == 4;
                values[i] = isColumn ? "%" : isFiltered || needsTable && i % 3 == 2 ? path[i % 3] : null;
            } else if (types[i] == int.class) {
                values[i] = switch (method.getName()) {
                    case "supportsTransactionIsolationLevel" -> Connection.TRANSACTION_NONE;
                    case "supportsConvert" -> isFiltered ? Types.VARCHAR : Types.BIGINT;
                    default -> isFiltered ? ResultSet.TYPE_FORWARD_ONLY : ResultSet.TYPE_SCROLL_INSENSITIVE;
                };
            } else if (types[i] == boolean.class) {
                values[i] = isFiltered;
            } else if (types[i] == Class.class) {
                values[i] = DatabaseMetaData.class;
            } else if (types[i] == String[].class && isFiltered) {
                values[i] = new String[] {"TABLE"};
            }
        }
        return values;
    }

    static void checkCapabilities() {
        check("product", "Timesplit", meta::getDatabaseProductName);
        check("quote", "\"", meta::getIdentifierQuoteString);
        check("separator", ".", meta::getCatalogSeparator);
        check("table name length", 249, meta::getMaxTableNameLength);
        check("isolation", Connection.TRANSACTION_NONE, meta::getDefaultTransactionIsolation);
        check("keywords", true, () -> meta.getSQLKeywords().contains("QUALIFY"));
        check("functions", true, () -> meta.getTimeDateFunctions().contains("DATE_TRUNC"));
        check("text to timestamp", true, () -> meta.supportsConvert(Types.VARCHAR, Types.TIMESTAMP));
        check("date to integer", false, () -> meta.supportsConvert(Types.DATE, Types.INTEGER));
        check("forward only", true, () -> meta.supportsResultSetType(ResultSet.TYPE_FORWARD_ONLY));
        check("scrolling", false, () -> meta.supportsResultSetType(ResultSet.TYPE_SCROLL_INSENSITIVE));
        for (String name : List.of("isReadOnly", "isCatalogAtStart", "supportsFullOuterJoins", "supportsUnionAll",
                "supportsLimitedOuterJoins", "supportsANSI92EntryLevelSQL", "supportsGroupByUnrelated",
                "supportsSubqueriesInIns", "supportsCorrelatedSubqueries", "supportsColumnAliasing")) {
            check(name, true, () -> DatabaseMetaData.class.getMethod(name).invoke(meta));
        }
        for (String name : List.of("supportsTransactions", "supportsBatchUpdates", "supportsStoredProcedures",
                "supportsSelectForUpdate", "supportsSavepoints", "supportsANSI92FullSQL")) {
            check(name, false, () -> DatabaseMetaData.class.getMethod(name).invoke(meta));
        }
    }

    static void checkCatalog() {
        check("catalogs", "[[timesplit]]", () -> rows(meta.getCatalogs()));
        check("schemas", "[[main, timesplit]]", () -> rows(meta.getSchemas(), "TABLE_SCHEM", "TABLE_CATALOG"));
        check("table types", "[[BASE TABLE]]", () -> rows(meta.getTableTypes()));
        check("readable tables", "[[trades], [web-clicks.v1]]",
            () -> rows(meta.getTables(null, null, "%", null), "TABLE_NAME"));
        check("another catalog", "[]", () -> rows(meta.getTables("other", null, "%", null)));
        check("unreadable columns", "[]", () -> rows(meta.getColumns(null, null, "secret", "%")));
        check("keys", "[]", () -> rows(meta.getPrimaryKeys("timesplit", "main", "trades")));
        for (String column : List.of("_ts, 93, TIMESTAMP WITH TIME ZONE, 32, 6, NO", "qty, -5, BIGINT, 19, 0, YES",
                "symbol, 12, VARCHAR, 2147483647, null, YES", "price, 8, DOUBLE, 15, null, YES",
                "open, 16, BOOLEAN, 1, null, YES")) {
            check("column", "[[" + column + "]]", () -> rows(meta.getColumns(null, null, "trades", column.split(",")[0]),
                "COLUMN_NAME", "DATA_TYPE", "TYPE_NAME", "COLUMN_SIZE", "DECIMAL_DIGITS", "IS_NULLABLE"));
        }
        check("type info, which the driver does not request", "[]", () -> rows(meta.getTypeInfo()));
    }

    static void checkParameters() {
        Timestamp fourth = Timestamp.from(START.plusSeconds(3 * 3600));
        count("qty = ?", 1, s -> s.setLong(1, (1L << 53) + 1));
        count("qty = ?", 0, s -> s.setLong(1, 1L << 53));
        count("qty < ?", 4, s -> s.setInt(1, 4));
        count("price < ?", 2, s -> s.setDouble(1, 1.75));
        count("price < ?", 2, s -> s.setLong(1, 2));
        count("price = ?", 1, s -> s.setBigDecimal(1, new BigDecimal("2.50")));
        count("price = CAST(? AS DECIMAL(9, 2))", 1, objects("2.5"));
        count("qty = ?::BIGINT AND _ts >= CAST(? AS TIMESTAMPTZ)", 1, objects("3", "2023-11-15 00:00:00Z"));
        count("price < coalesce(?, 0)", 2, objects(1.75));
        count("? > qty * ?", 4, objects(1.75, 0.5));
        count("open = ?", 3, s -> s.setBoolean(1, true));
        count("_ts <= ?", 4, s -> s.setTimestamp(1, fourth));
        count("_ts <= ? - INTERVAL 1 HOUR", 3, s -> s.setTimestamp(1, fourth));
        count("CAST(_ts AS DATE) = ?", 2, s -> s.setDate(1, Date.valueOf("2023-11-14")));
        count("_ts::TIMESTAMP::TIME = ?", 1, s -> s.setTime(1, Time.valueOf("22:13:20")));
        count("symbol = ?", 5, s -> s.setString(1, "O'Neil"));
        count("_key = ?", 1, s -> s.setBytes(1, "k3".getBytes()));
        count("qty = ?", 0, s -> s.setNull(1, Types.BIGINT));
        count("qty = coalesce(?, qty)", 10, s -> s.setNull(1, Types.BIGINT));
        count("(? IS NULL OR qty = ?)", 1, objects(3L, 3L));
        count("(? IS NULL OR qty = ?)", 10, objects(null, null));
        count("qty BETWEEN ? AND ? AND symbol IN (?, ?) AND qty NOT IN (?)", 3, objects(2, 5L, "ACME", "O'Neil", 3));
        count("qty * ? < ? AND symbol LIKE ?", 2, objects(0.5, 2, "AC%"));
        count("qty % ? = ? AND _ts > now() - INTERVAL (?) YEAR", 2, objects(5, 1, 500));
        check("limit", "[[1.5], [2.0]]",
            () -> query("SELECT qty * ? FROM trades ORDER BY qty LIMIT ? OFFSET ?", objects(0.5, 2, 3L)));
        check("without a table", "[[a, 3.0]]", () -> query("SELECT ?, ? + 1", objects("a", 2)));
        check("function arguments", "[[2023-11-15 00:00:00.0, CM]]",
            () -> query("SELECT date_trunc(?, _ts), substr(symbol, ?, ?) FROM trades WHERE qty = 3", objects("day", 2, 2)));
        check("executed again", Types.BIGINT + "[[1]][[2]]", () -> {
            try (PreparedStatement statement = connection.prepareStatement("SELECT qty FROM trades WHERE qty = ?")) {
                String found = "" + statement.getParameterMetaData().getParameterType(1);
                for (int qty = 1; qty <= 2; qty++) {
                    statement.setInt(1, qty);
                    found += rows(statement.executeQuery());
                }
                return found;
            }
        });
        check("text parameters", "[[3]]", () -> {
            try (Connection text = DriverManager.getConnection(url + "&parameter-types=text");
                    PreparedStatement statement = text.prepareStatement("SELECT qty FROM trades WHERE qty = ?")) {
                statement.setString(1, "3");
                return rows(statement.executeQuery());
            }
        });
        // Faults of the driver that the manual describes.
        count("qty = ?", 1, s -> s.setDouble(1, 1.5));
        count("qty = ? * 1.0", 0, s -> s.setDouble(1, 1.5));
        fails("is not yet supported", () -> query("FROM trades WHERE qty = ?", objects("3")));
        fails("is not yet supported", () -> query("FROM trades WHERE _ts > ?", objects(Date.valueOf("2023-11-15"))));
    }

    static void checkTypedCasts() throws SQLException {
        try (Connection typed = DriverManager.getConnection(url + "&parameter-types=typed")) {
            connection = typed;
            count("price = CAST(? AS DECIMAL(9, 2))", 1, s -> s.setBigDecimal(1, new BigDecimal("2.5")));
            count("_ts >= CAST(? AS DATE)", 8, s -> s.setDate(1, Date.valueOf("2023-11-15")));
            count("qty = CAST(? AS DOUBLE)", 0, s -> s.setDouble(1, 1.5));
        }
    }

    static void checkCatalogOption() throws SQLException {
        connection = DriverManager.getConnection(url + "&catalog=timesplit");
        count("qty < ?", 2, objects(2));
        // The driver closes the session twice, the second time after it has shut down its channel.
        fails("Channel shutdown invoked", () -> {
            connection.close();
            return null;
        });
    }

    static void checkErrors() {
        fails("There is no catalog 'sales'", () -> DriverManager.getConnection(url + "&catalog=sales"));
        fails("secret", () -> query("FROM secret WHERE n = ?", objects(1)));
        fails("\"missing\" not found", () -> query("SELECT missing FROM trades WHERE symbol = ?", objects("a")));
        fails("\"missing\" not found", () -> query("SELECT missing FROM trades WHERE qty = ?", objects(1)));
        fails("read-only", () -> connection.createStatement().executeUpdate("DELETE FROM trades"));
    }

    /** DBeaver's generic driver escapes names in patterns, limits rows in JDBC, and reads values with getObject. */
    static void replayDbeaver() {
        check("connection", true, () -> connection.getAutoCommit() && connection.isValid(60));
        check("escaped pattern", "[[order]]", () -> rows(meta.getColumns("timesplit", "main", "web\\-clicks.v1", "o%"),
            "COLUMN_NAME"));
        check("data tab", "[[2023-11-14 22:13:20.0, 0, O'Neil], [2023-11-14 23:13:20.0, 1, ACME]]", () -> {
            try (Statement statement = connection.createStatement()) {
                statement.setMaxRows(2);
                statement.execute("SELECT x.* FROM timesplit.main.trades x ORDER BY x._offset");
                return rows(statement.getResultSet(), "_ts", "qty", "symbol");
            }
        });
        check("every column", 10, () -> query("SELECT * FROM " + TRADES).size());
        check("row count", "[[1]]", () -> query("SELECT COUNT(*) FROM timesplit.main.\"web-clicks.v1\" x"));
        check("quoted names", "[[7]]", () -> query("SELECT \"order\" FROM \"web-clicks.v1\""));
        check("instant", START, () -> first(EARLIEST, row -> row.getObject(1, Instant.class)));
        check("result metadata", "[19, 0, true]", () -> first("SELECT qty FROM trades", row -> {
            ResultSetMetaData columns = row.getMetaData();
            return List.of(columns.getPrecision(1), columns.getScale(1), columns.isReadOnly(1));
        }));
        check("other types", "[[1.5, 2024-01-02, 03:04:05, 1, null]]",
            () -> query("SELECT 1.5, DATE '2024-01-02', TIME '03:04:05', 1::TINYINT, NULL"));
    }

    /** Tableau finds columns with empty results, probes for features, and quotes and qualifies every name. */
    static void replayTableau() {
        check("tables and views", 2,
            () -> rows(meta.getTables("timesplit", "main", null, new String[] {"TABLE", "VIEW"})).size());
        check("prepared metadata", 10,
            () -> connection.prepareStatement("SELECT * FROM " + TRADES).getMetaData().getColumnCount());
        check("false predicate", "[]", () -> query("SELECT * FROM " + TRADES + " \"trades\" WHERE (0 = 1)"));
        check("no rows", "[]", () -> query("SELECT * FROM (SELECT * FROM trades) \"Custom SQL Query\" LIMIT 0"));
        check("subquery probe", "[[1]]",
            () -> query("SELECT \"SUBCOL\" AS \"COL\" FROM (SELECT 1 AS \"SUBCOL\") \"SUBQUERY\" GROUP BY 1"));
        fails("read-only", () -> query("CREATE TEMPORARY TABLE \"#Tableau_Check\" (\"COL\" INTEGER)"));
        check("total", "[[50.0]]", () -> query("SELECT SUM(\"trades\".\"price\") AS \"sum:price:ok\" FROM " + TRADES
            + " \"trades\" HAVING (COUNT(1) > 0)"));
        check("sheet", "[[2023, ACME, 5], [2023, O'Neil, 5]]", () -> query(
            "SELECT CAST(TRUNC(EXTRACT(YEAR FROM \"trades\".\"_ts\")) AS INTEGER) AS \"yr:_ts:ok\", \"trades\".\"symbol\","
            + " SUM(1) AS \"cnt\" FROM \"main\".\"trades\" \"trades\""
            + " WHERE (\"trades\".\"_ts\" >= (TIMESTAMP '2023-11-14 00:00:00.000')) GROUP BY 1, 2 ORDER BY 2 NULLS FIRST"));
    }

    /** Outside UTC, the driver shifts a Timestamp by the zone's offset, as the manual describes. */
    static void checkAnotherTimeZone() {
        Calendar utc = Calendar.getInstance(TimeZone.getTimeZone("UTC"));
        count("_ts = ?", 1, s -> s.setTimestamp(1, Timestamp.from(START), utc));
        check("instant", START, () -> first(EARLIEST, row -> row.getObject(1, Instant.class)));
        count("_ts = ?::TIMESTAMPTZ", 1, objects(START.toString()));
        count("_ts = ?", 0, s -> s.setTimestamp(1, Timestamp.from(START)));
        check("shifted", "2023-11-14 13:13:20.0", () -> first(EARLIEST, row -> row.getObject(1)));
        check("text", "2023-11-14 22:13:20.0", () -> first(EARLIEST, row -> row.getString(1)));
    }

    static Binder objects(Object... values) {
        return statement -> {
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
        };
    }

    static void count(String condition, int expected, Binder binder) {
        check(condition, "[[" + expected + "]]", () -> query("SELECT count(*) FROM trades WHERE " + condition, binder));
    }

    static List<List<Object>> query(String text, Binder binder) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(text)) {
            binder.bind(statement);
            return rows(statement.executeQuery());
        }
    }

    static List<List<Object>> query(String text) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return rows(statement.executeQuery(text));
        }
    }

    static Object first(String text, RowReader reader) throws SQLException {
        try (Statement statement = connection.createStatement(); ResultSet result = statement.executeQuery(text)) {
            result.next();
            return reader.read(result);
        }
    }

    /** Reads and closes a result. Without `labels`, it returns all columns. */
    static List<List<Object>> rows(ResultSet result, String... labels) throws SQLException {
        List<List<Object>> rows = new ArrayList<>();
        try (result) {
            while (result.next()) {
                Object[] row = new Object[labels.length > 0 ? labels.length : result.getMetaData().getColumnCount()];
                for (int i = 0; i < row.length; i++) {
                    row[i] = labels.length > 0 ? result.getObject(labels[i]) : result.getObject(i + 1);
                }
                rows.add(Arrays.asList(row));
            }
        }
        return rows;
    }

    static void check(String name, Object expected, Callable<Object> action) {
        String found = attempt(action);
        report(found.equals(expected.toString()), name + ": expected " + expected + ", found " + found);
    }

    static void fails(String fragment, Callable<Object> action) {
        String found = attempt(action);
        report(found.startsWith("error") && found.contains(fragment), "expected error " + fragment + ", found " + found);
    }

    static String attempt(Callable<Object> action) {
        try {
            return String.valueOf(action.call());
        } catch (Exception error) {
            return describe(error);
        }
    }

    static String describe(Throwable error) {
        return "error " + error + (error.getCause() == null ? "" : ", from " + describe(error.getCause()));
    }

    static void report(boolean isPassed, String failure) {
        checks++;
        if (!isPassed) {
            failed++;
            System.out.println(failure);
        }
    }
}
