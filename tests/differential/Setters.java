// Binds a value with each setter of pgjdbc to each column of parameters.py, and prints the results.

import java.io.*;
import java.math.*;
import java.sql.*;
import java.sql.Date;
import java.time.*;
import java.util.*;
import org.postgresql.util.*;

public class Setters {
    interface Setter {
        void set(PreparedStatement statement) throws Exception;
    }

    static final byte[] BYTES = {0, 39, 92, -1};
    static final Calendar INDIA = Calendar.getInstance(TimeZone.getTimeZone("Asia/Kolkata"));
    static final Map<String, Setter> SETTERS = new LinkedHashMap<>();

    static void add(String name, Setter setter) {
        SETTERS.put(name, setter);
    }

    static PGobject typed(String type, String value) throws SQLException {
        PGobject object = new PGobject();
        object.setType(type);
        object.setValue(value);
        return object;
    }

    static void define() throws Exception {
        add("setBoolean", it -> it.setBoolean(1, true));
        add("setByte", it -> it.setByte(1, (byte) -7));
        add("setShort", it -> it.setShort(1, Short.MIN_VALUE));
        add("setInt", it -> it.setInt(1, 70_000));
        add("setLong", it -> it.setLong(1, Long.MAX_VALUE));
        add("setFloat", it -> it.setFloat(1, 0.1f));
        add("setDouble", it -> it.setDouble(1, 2.5));
        add("setDouble infinity", it -> it.setDouble(1, Double.NEGATIVE_INFINITY));
        for (String number : List.of("-12.50", "1E+3", "0E-8", "1E-7"))
            add("setBigDecimal " + number, it -> it.setBigDecimal(1, new BigDecimal(number)));
        add("setString", it -> it.setString(1, "it's \u00e9"));
        add("setBytes", it -> it.setBytes(1, BYTES));
        add("setBinaryStream", it -> it.setBinaryStream(1, new ByteArrayInputStream(BYTES)));
        add("setAsciiStream", it -> it.setAsciiStream(1, new ByteArrayInputStream(BYTES, 1, 2), 2));
        add("setCharacterStream", it -> it.setCharacterStream(1, new StringReader("12")));
        for (String day : List.of("2024-02-29", "1800-01-01", "9999-12-31"))
            add("setDate " + day, it -> it.setDate(1, Date.valueOf(day)));
        add("setDate BC", it -> it.setDate(1, new Date(-63_000_000_000_000L)));
        add("setDate calendar", it -> it.setDate(1, new Date(1_700_000_000_000L), INDIA));
        add("setTime", it -> it.setTime(1, Time.valueOf("23:59:58")));
        add("setTime calendar", it -> it.setTime(1, new Time(3_600_123), INDIA));
        for (String at : List.of("2024-03-10 02:30:00.123456789", "1800-01-01 00:00:00"))
            add("setTimestamp " + at, it -> it.setTimestamp(1, Timestamp.valueOf(at)));
        add("setTimestamp calendar", it -> it.setTimestamp(1, new Timestamp(1), INDIA));
        Object[] objects = {
            'x', new BigInteger("123456789012345678901"), new UUID(1, 2),
            LocalDate.of(2024, 2, 29), LocalDate.of(-5, 1, 1), LocalDate.MAX,
            LocalTime.of(1, 2), LocalTime.MAX, LocalDateTime.of(2024, 1, 2, 3, 4), LocalDateTime.MIN,
            OffsetDateTime.parse("2024-01-02T03:04:05.6-03:30"), OffsetTime.parse("03:04+02:00"),
            new PGInterval(1, 2, 3, 4, 5, 6.5), new PGInterval(0, 0, -1, 0, 0, -0.25),
            typed("json", "{\"a\":  1}"), typed("jsonb", "[1.0]"), typed("inet", "10.0.0.1"),
        };
        for (Object object : objects) add("setObject " + object, it -> it.setObject(1, object));
        add("setObject int[]", it -> it.setObject(1, new int[][] {{1, 2}, {3, 4}}));
        add("setObject String[]", it -> it.setObject(1, new String[] {"a,\"b", null, "NULL"}));
        add("setObject OTHER", it -> it.setObject(1, "12", Types.OTHER));
        add("setObject CHAR", it -> it.setObject(1, "a ", Types.CHAR));
        Map<String, Object[]> arrays = new TreeMap<>(Map.of(
            "int8", new Long[] {1L, null}, "varchar", new String[0], "bool", new Boolean[] {true},
            "float8", new Double[] {0.1}, "numeric", new BigDecimal[] {BigDecimal.TEN},
            "uuid", new UUID[] {new UUID(1, 2)}, "date", new Date[] {Date.valueOf("2024-02-29")},
            "timestamp", new Timestamp[] {new Timestamp(1)}, "bytea", new byte[][] {BYTES}));
        arrays.forEach((type, items) -> add(
            "setArray " + type, it -> it.setArray(1, it.getConnection().createArrayOf(type, items))));
        for (JDBCType type : JDBCType.values())
            add("setNull " + type, it -> it.setNull(1, type.getVendorTypeNumber()));
    }

    static String run(Connection connection, String text, Setter setter) throws Exception {
        try (PreparedStatement statement = connection.prepareStatement(text)) {
            setter.set(statement);
            ResultSet rows = statement.executeQuery();
            rows.next();
            return "= " + rows.getString(1);
        } catch (SQLException error) {
            return "error " + error.getSQLState();
        } finally {
            connection.rollback();
        }
    }

    /** The arguments are the URL and the statements. */
    public static void main(String[] arguments) throws Exception {
        TimeZone.setDefault(TimeZone.getTimeZone("America/St_Johns"));
        define();
        Connection connection = DriverManager.getConnection(arguments[0]);
        connection.setAutoCommit(false);
        for (var setter : SETTERS.entrySet())
            for (String text : Arrays.copyOfRange(arguments, 1, arguments.length))
                System.out.println(String.join(
                    "\t", setter.getKey(), text, run(connection, text, setter.getValue())));
    }
}
