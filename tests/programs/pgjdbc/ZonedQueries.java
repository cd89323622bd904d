import java.sql.*;
import java.time.*;
import java.util.TimeZone;

/** Prints results that depend on the JVM's zone, for the topics of postgres_node.py. It takes a URL and zones. */
public class ZonedQueries {
    public static void main(String[] arguments) throws SQLException {
        for (String zone : arguments[1].split(",")) {
            TimeZone.setDefault(TimeZone.getTimeZone(zone));
            try (Connection connection = DriverManager.getConnection(arguments[0])) {
                PreparedStatement query = connection.prepareStatement(
                    "SELECT max(_ts::date) FILTER (WHERE qty = 1), min(_ts), count(*) FILTER (WHERE _ts >= ?),"
                    + " count(*) FILTER (WHERE _ts >= ?), count(*) FILTER (WHERE _ts >= ?) FROM trades");
                // From the sixth execution, the driver uses a named statement and binary results.
                for (int run = 1; run <= 7; run++) {
                    query.setDate(1, Date.valueOf("2023-11-15"));
                    query.setObject(2, LocalDateTime.parse("2023-11-15T00:00"));
                    query.setTimestamp(3, Timestamp.valueOf("2023-11-15 00:00:00"));
                    try (ResultSet row = query.executeQuery()) {
                        row.next();
                        System.out.printf("%s %s %d %d %d%n",
                            row.getDate(1), row.getTimestamp(2).toInstant(), row.getInt(3), row.getInt(4), row.getInt(5));
                    }
                }
            }
        }
    }
}
