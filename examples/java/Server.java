import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadLocalRandom;

/**
 * GET /export?bytes=N slowly generates N random bytes. Requests for the same N share one result.
 * javac -cp /usr/share/java/jna.jar *.java && java -cp /usr/share/java/jna.jar:. Server 8080
 */
public final class Server {
    public static void main(String[] arguments) throws Exception {
        Once exports = new Once(60_000);
        HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])), 0);
        server.setExecutor(Executors.newFixedThreadPool(32)); // A waiting request blocks its thread.
        server.createContext("/export", exchange -> {
            String size = String.valueOf(exchange.getRequestURI().getQuery()).replace("bytes=", "");
            int status = 200;
            byte[] body;
            try {
                body = exports.run("export " + size, () -> export(Integer.parseInt(size)));
            } catch (RuntimeException error) {
                status = 500;
                body = error.toString().getBytes();
            }
            exchange.sendResponseHeaders(status, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.start();
    }

    private static byte[] export(int length) {
        try {
            Thread.sleep(300);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
        byte[] export = new byte[length];
        ThreadLocalRandom.current().nextBytes(export);
        return export;
    }
}
