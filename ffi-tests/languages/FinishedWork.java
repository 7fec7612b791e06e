import java.util.Arrays;
import java.util.function.Supplier;

/** Checks that the Java example repeats failed work, but not work that returns null or no bytes. */
public final class FinishedWork {
    private static final Once ONCE = new Once(60_000);
    private static int executions;

    public static void main(String[] arguments) {
        expect("ArithmeticException", "order", FinishedWork::fail);
        expect("null", "order", FinishedWork::returnNull);
        expect("IllegalStateException", "order", FinishedWork::returnNull);
        expect("[]", "empty", () -> new byte[0]);
        expect("[]", "empty", FinishedWork::fail);
        System.out.println("executions: " + executions);
    }

    private static byte[] fail() {
        throw new ArithmeticException();
    }

    private static byte[] returnNull() {
        executions++;
        return null;
    }

    private static void expect(String expected, String key, Supplier<byte[]> work) {
        String outcome;
        try {
            outcome = Arrays.toString(ONCE.run(key, work));
        } catch (RuntimeException error) {
            outcome = error.getClass().getSimpleName();
        }
        if (!outcome.equals(expected)) {
            System.out.println(key + ": expected " + expected + ", got " + outcome);
        }
    }
}
