import java.math.BigDecimal;
import java.sql.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;

/** Checks pgjdbc against the topics of postgres_node.py, and prints each failure. The argument is the URL. */
public class PgjdbcChecks {
    static final Instant START = Instant.ofEpochMilli(1_700_000_000_000L);
    static int checks, failures;

    static void check(String name, String expected, Callable<Object> call) {
        String found;
        try {
            found = String.valueOf(call.call());
        } catch (Exception error) {
            found = error.toString();
        }
        checks++;
        if (!found.equals(expected)) {
            failures++;
            System.out.println(name + ": expected " + expected + ", found " + found);
        }
    }

    static List<String> read(ResultSet rows, String... columns) throws SQLException {
        List<String> values = new ArrayList<>();
        try (rows) {
            while (rows.next()) for (String column : columns) values.add(rows.getString(column));
        }
        return values;
    }

    static String getState(Statement statement, String sql) {
        try {
            statement.execute(sql);
            return "no error";
        } catch (SQLException error) {
            return error.getSQLState();
        }
    }

    static void checkMetadata(Connection connection) throws SQLException {
        DatabaseMetaData meta = connection.getMetaData();
        String[] tables = {"TABLE"};
        check("version", "14", meta::getDatabaseMajorVersion);
        check("catalogs", "[timesplit]", () -> read(meta.getCatalogs(), "TABLE_CAT"));
        check("schema", "public", connection::getSchema);
        check("schemas", "true", () -> read(meta.getSchemas(), "TABLE_SCHEM").contains("public"));
        check("tables", "[trades, web_clicks.v1]", () -> read(meta.getTables(null, "public", "%", tables), "TABLE_NAME"));
        check("escaped pattern", "[web_clicks.v1]",
            () -> read(meta.getTables(null, null, "web\\_%", tables), "TABLE_NAME"));
        check("columns", "[_ts, timestamptz, symbol, text, qty, int8, price, float8, open, bool]", () -> {
            List<String> found = new ArrayList<>();
            for (String name : List.of("\\_ts", "symbol", "qty", "price", "open"))
                found.addAll(read(meta.getColumns(null, "public", "trades", name), "COLUMN_NAME", "TYPE_NAME"));
            return found;
        });
        check("unreadable columns", "[]", () -> read(meta.getColumns(null, null, "secret", "%"), "COLUMN_NAME"));
        check("primary keys", "[]", () -> read(meta.getPrimaryKeys(null, "public", "trades"), "COLUMN_NAME"));
        check("imported keys", "[]", () -> read(meta.getImportedKeys(null, "public", "trades"), "FK_NAME"));
        check("exported keys", "[]", () -> read(meta.getExportedKeys(null, "public", "trades"), "FK_NAME"));
        check("indexes", "[]", () -> read(meta.getIndexInfo(null, "public", "trades", false, true), "INDEX_NAME"));
        check("types", "true", () -> read(meta.getTypeInfo(), "TYPE_NAME").contains("timestamptz"));
        check("name length", "63", meta::getMaxColumnNameLength);
        check("isolation", "" + Connection.TRANSACTION_READ_COMMITTED, connection::getTransactionIsolation);
        check("result columns", "[qty, int8, false]", () -> {
            ResultSetMetaData columns = connection.prepareStatement("SELECT qty FROM trades").getMetaData();
            return List.of(columns.getColumnName(1), columns.getColumnTypeName(1), columns.isAutoIncrement(1));
        });
    }

    static void checkParameters(Connection connection) throws SQLException {
        PreparedStatement typed = connection.prepareStatement(
            "SELECT _ts, symbol, qty, price, open, _key, _ts::date, 1.25, [qty, 2] FROM trades"
            + " WHERE _ts >= ? AND symbol = ? AND qty > ? AND price > ? AND open = ? ORDER BY _ts DESC LIMIT ?");
        // From the sixth execution, the driver uses a named statement and binary results.
        for (int run = 1; run <= 7; run++) {
            check("execution " + run,
                "[2023-11-15T07:13:20Z, ACME, 9007199254740993, 9.5, false, k9, 2023-11-15, 1.25, [9007199254740993, 2]]",
                () -> {
                    typed.setTimestamp(1, Timestamp.from(START.plusSeconds(9 * 3600)));
                    typed.setString(2, "ACME");
                    typed.setLong(3, 1);
                    typed.setBigDecimal(4, new BigDecimal("0.75"));
                    typed.setBoolean(5, false);
                    typed.setInt(6, 1);
                    try (ResultSet row = typed.executeQuery()) {
                        row.next();
                        return List.of(row.getTimestamp(1).toInstant(), row.getObject(2), row.getObject(3),
                            row.getObject(4), row.getObject(5), new String(row.getBytes(6)),
                            row.getObject(7, LocalDate.class), row.getObject(8),
                            Arrays.asList((Object[]) row.getArray(9).getArray()));
                    }
                });
        }
        check("lists", "[1, 3]", () -> {
            PreparedStatement lists = connection.prepareStatement(
                "SELECT qty FROM trades WHERE symbol = ANY(?) AND qty = ANY(?) AND _ts > ? ORDER BY _ts");
            lists.setArray(1, connection.createArrayOf("text", new String[] {"ACME", "a,\"b"}));
            lists.setObject(2, new long[] {1, 2, 3});
            lists.setObject(3, START.atOffset(ZoneOffset.ofHours(2)));
            return read(lists.executeQuery(), "qty");
        });
    }

    static void checkStatements(Connection connection) throws SQLException {
        Statement statement = connection.createStatement();
        check("ping", "true", () -> connection.isValid(60));
        check("quoted names", "[7]",
            () -> read(statement.executeQuery("SELECT \"order\" FROM public.\"web_clicks.v1\""), "order"));
        check("write", "25006", () -> getState(statement, "INSERT INTO trades (qty) VALUES (1)"));
        check("unreadable topic", "42501", () -> getState(statement, "SELECT * FROM secret"));
        statement.setQueryTimeout(1);
        check("timeout", "57014", () -> getState(statement, "SELECT sum(hash(range)) FROM range(1000000000000)"));
        statement.setQueryTimeout(0);
        connection.setReadOnly(true);
        connection.setAutoCommit(false);
        statement.setFetchSize(3);
        check("portal", "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9007199254740993]",
            () -> read(statement.executeQuery("SELECT qty FROM trades ORDER BY _ts"), "qty"));
        check("syntax", "42601", () -> getState(statement, "SELECT FROM WHERE"));
        check("failed transaction", "25P02", () -> getState(statement, "SELECT 1"));
        connection.rollback();
        check("after rollback", "[10]", () -> read(statement.executeQuery("SELECT count(*) FROM trades"), "count"));
        connection.commit();
    }

    public static void main(String[] arguments) throws SQLException {
        // The driver sends this zone at startup, and formats timestamp parameters in it.
        TimeZone.setDefault(TimeZone.getTimeZone("America/New_York"));
        try (Connection connection = DriverManager.getConnection(arguments[0])) {
            checkMetadata(connection);
            checkParameters(connection);
            checkStatements(connection);
        }
        System.out.println(checks + " checks, " + failures + " failed");
    }
}
