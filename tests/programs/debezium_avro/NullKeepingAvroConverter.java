import org.apache.kafka.connect.data.Field;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.data.Struct;
import org.apache.pulsar.kafka.shade.io.confluent.connect.avro.AvroConverter;

/**
 * Confluent's converter, as later releases behave with ignore.default.for.nullables=true. Release 7.0.1 lacks that
 * setting, and would replace each null with its column's default.
 */
public class NullKeepingAvroConverter extends AvroConverter {
    @Override
    public byte[] fromConnectData(String topic, Schema schema, Object value) {
        return super.fromConnectData(topic, schema, keepNulls(value));
    }

    private static Object keepNulls(Object value) {
        if (!(value instanceof Struct original)) {
            return value;
        }
        return new Struct(original.schema()) {
            @Override
            public Object get(Field field) {
                boolean isOptional = field.schema().isOptional();
                return keepNulls(isOptional ? original.getWithoutDefault(field.name()) : original.get(field));
            }
        };
    }
}
