import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.Pointer;
import com.sun.jna.ptr.LongByReference;
import com.sun.jna.ptr.PointerByReference;
import java.nio.charset.StandardCharsets;
import java.util.function.Supplier;

/**
 * Runs work once per key and shares the result with all callers. Copy this file; Server.java shows
 * how to use it. It needs JNA.
 *
 * <p>A follower blocks its thread, so do not call this class on a virtual thread. If a result is
 * null or too large, only its leader receives it, and the others get an error until the TTL ends.
 */
public final class Once {
    /** Bindings for the C functions used below. On a 64-bit system, size_t is a long. */
    interface Onceflight extends Library {
        Onceflight LIBRARY = Native.load("libonceflight.so.1", Onceflight.class);
        int LEAD = 1, SHARED = 2, REPLAYED = 3, TOO_LARGE = -10;

        Pointer onceflight_options_new();
        int onceflight_options_set(Pointer options, String name, long value);
        void onceflight_options_free(Pointer options);
        int onceflight_table_new(Pointer options, PointerByReference table);
        int onceflight_begin(
                Pointer table, byte[] key, long length, long timeoutMs, LongByReference lead, PointerByReference response);
        int onceflight_complete(Pointer table, long lead, int status, byte[] data, long length);
        int onceflight_complete_unkept(Pointer table, long lead, int status);
        int onceflight_abandon(Pointer table, long lead);
        Pointer onceflight_response_data(Pointer response);
        long onceflight_response_len(Pointer response);
        void onceflight_response_free(Pointer response);
        String onceflight_strerror(int code);
    }

    private static final Onceflight LIBRARY = Onceflight.LIBRARY;
    private final Pointer table;

    public Once(long ttlMs) {
        Pointer options = LIBRARY.onceflight_options_new();
        LIBRARY.onceflight_options_set(options, "completed_ttl_ms", ttlMs);
        PointerByReference created = new PointerByReference();
        check(LIBRARY.onceflight_table_new(options, created));
        LIBRARY.onceflight_options_free(options);
        table = created.getValue();
    }

    /** Runs the work, or returns the result of another caller with the same key. */
    public byte[] run(String key, Supplier<byte[]> work) {
        byte[] name = key.getBytes(StandardCharsets.UTF_8);
        LongByReference lead = new LongByReference();
        PointerByReference response = new PointerByReference();
        int outcome = LIBRARY.onceflight_begin(table, name, name.length, 30_000, lead, response);
        if (outcome == Onceflight.SHARED || outcome == Onceflight.REPLAYED) {
            Pointer handle = response.getValue();
            int length = (int) LIBRARY.onceflight_response_len(handle);
            byte[] data = LIBRARY.onceflight_response_data(handle).getByteArray(0, length);
            LIBRARY.onceflight_response_free(handle);
            return data;
        }
        if (outcome != Onceflight.LEAD) {
            check(outcome);
        }
        try {
            byte[] result = work.get();
            if (result == null
                    || LIBRARY.onceflight_complete(table, lead.getValue(), 200, result, result.length)
                            == Onceflight.TOO_LARGE) {
                LIBRARY.onceflight_complete_unkept(table, lead.getValue(), 200); // Report completion without a result.
            }
            return result;
        } finally {
            // This is a no-op after completion. If the work threw, the next waiting caller runs it.
            LIBRARY.onceflight_abandon(table, lead.getValue());
        }
    }

    private static void check(int code) {
        if (code != 0) {
            throw new IllegalStateException(LIBRARY.onceflight_strerror(code));
        }
    }
}
