// Encodes messages with Kafka's own classes: `java MessageCodec.java CLASS VERSION JSON ...` prints one line of hex each.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.util.HexFormat;
import org.apache.kafka.common.protocol.Message;
import org.apache.kafka.common.protocol.MessageUtil;

public class MessageCodec {
    public static void main(String[] arguments) throws Exception {
        for (int i = 0; i < arguments.length; i += 3) {
            var converter = Class.forName("org.apache.kafka.common.message." + arguments[i] + "DataJsonConverter");
            short version = Short.parseShort(arguments[i + 1]);
            var json = new ObjectMapper().readTree(arguments[i + 2]);
            var message = (Message) converter.getMethod("read", JsonNode.class, short.class).invoke(null, json, version);
            var buffer = MessageUtil.toByteBufferAccessor(message, version).buffer();
            System.out.println(HexFormat.of().formatHex(MessageUtil.byteBufferToArray(buffer)));
        }
    }
}
