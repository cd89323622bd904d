// Runs Kafka's command-line tools one after another in one JVM: `java ToolRunner.java`.
//
// A request on stdin and its response on stdout are each one line of comma-separated Base64 fields. A request holds the
// tool's stdin, its main class and its arguments. A response holds the exit code, stdout and stderr.

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.common.utils.internals.Exit;

public class ToolRunner {
    private static final ByteArrayOutputStream STDOUT = new ByteArrayOutputStream();
    private static final ByteArrayOutputStream STDERR = new ByteArrayOutputStream();
    private static final List<Runnable> SHUTDOWN_HOOKS = new ArrayList<>();
    private static String response;

    public static void main(String[] ignored) throws Exception {
        var requests = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        var responses = System.out;
        // Scala and Log4j keep the streams that they first see, so all tools share the same two.
        System.setOut(capture(STDOUT));
        System.setErr(capture(STDERR));
        Exit.setShutdownHookAdder((name, hook) -> SHUTDOWN_HOOKS.add(hook));
        Exit.setExitProcedure((code, message) -> {
            recordExit(code);
            throw new Error("The tool has exited.");
        });
        for (String line; (line = requests.readLine()) != null; ) {
            run(Arrays.stream(line.split(",", -1)).map(Base64.getDecoder()::decode).toList());
            responses.println(response);
        }
        System.exit(0);
    }

    private static void run(List<byte[]> request) throws ReflectiveOperationException {
        response = null;
        STDOUT.reset();
        STDERR.reset();
        System.setIn(new ByteArrayInputStream(request.get(0)));
        var main = Class.forName(new String(request.get(1), UTF_8)).getMethod("main", String[].class);
        var arguments = request.stream().skip(2).map(field -> new String(field, UTF_8)).toArray(String[]::new);
        try {
            main.invoke(null, (Object) arguments);
            recordExit(0);
        } catch (InvocationTargetException error) {
            error.getCause().printStackTrace();
            recordExit(1);
        }
        SHUTDOWN_HOOKS.forEach(Runnable::run);
        SHUTDOWN_HOOKS.clear();
    }

    // Only the first exit counts, because a process would not have run the handlers that the stack unwinds through.
    private static void recordExit(int code) {
        if (response == null) {
            response = Stream.of(Integer.toString(code).getBytes(UTF_8), STDOUT.toByteArray(), STDERR.toByteArray())
                .map(Base64.getEncoder()::encodeToString)
                .collect(Collectors.joining(","));
        }
    }

    private static PrintStream capture(ByteArrayOutputStream buffer) {
        return new PrintStream(buffer, true, UTF_8) {
            @Override
            public void close() {}
        };
    }
}
