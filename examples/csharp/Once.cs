// Runs work once per key and shares the result with all callers. Copy this file; Server.cs shows
// how to use it.
//
// A follower blocks its thread, so do not call the binding in async code. If a result is null or
// too large, only its leader receives it, and the others get an error until the TTL ends.
using System;
using System.Runtime.InteropServices;
using System.Text;

/// <summary>Bindings for the C functions used below.</summary>
static class Native
{
    const string Library = "libonceflight.so.1";
    public const int Lead = 1, Shared = 2, Replayed = 3, TooLarge = -10;

    [DllImport(Library)] public static extern IntPtr onceflight_options_new();
    [DllImport(Library)] public static extern int onceflight_options_set(IntPtr options, string name, ulong value);
    [DllImport(Library)] public static extern void onceflight_options_free(IntPtr options);
    [DllImport(Library)] public static extern int onceflight_table_new(IntPtr options, out IntPtr table);
    [DllImport(Library)] public static extern int onceflight_begin(
        IntPtr table, byte[] key, UIntPtr length, ulong timeoutMs, out ulong lead, out IntPtr response);
    [DllImport(Library)] public static extern int onceflight_complete(
        IntPtr table, ulong lead, int status, byte[] data, UIntPtr length);
    [DllImport(Library)] public static extern int onceflight_complete_unkept(IntPtr table, ulong lead, int status);
    [DllImport(Library)] public static extern int onceflight_abandon(IntPtr table, ulong lead);
    [DllImport(Library)] public static extern IntPtr onceflight_response_data(IntPtr response);
    [DllImport(Library)] public static extern UIntPtr onceflight_response_len(IntPtr response);
    [DllImport(Library)] public static extern void onceflight_response_free(IntPtr response);
    [DllImport(Library)] public static extern IntPtr onceflight_strerror(int code);
}

sealed class Once
{
    readonly IntPtr table;

    public Once(TimeSpan ttl)
    {
        var options = Native.onceflight_options_new();
        Native.onceflight_options_set(options, "completed_ttl_ms", (ulong)ttl.TotalMilliseconds);
        Check(Native.onceflight_table_new(options, out table));
        Native.onceflight_options_free(options);
    }

    /// <summary>Runs the work, or returns the result of another caller with the same key.</summary>
    public byte[] Run(string key, Func<byte[]> work)
    {
        var keyBytes = Encoding.UTF8.GetBytes(key);
        var outcome = Native.onceflight_begin(
            table, keyBytes, (UIntPtr)keyBytes.Length, 30000, out var lead, out var response);
        if (outcome == Native.Shared || outcome == Native.Replayed)
        {
            var data = new byte[(int)Native.onceflight_response_len(response)];
            Marshal.Copy(Native.onceflight_response_data(response), data, 0, data.Length);
            Native.onceflight_response_free(response);
            return data;
        }
        if (outcome != Native.Lead)
            Check(outcome);
        try
        {
            var result = work();
            if (result == null
                || Native.onceflight_complete(table, lead, 200, result, (UIntPtr)result.Length) == Native.TooLarge)
                Native.onceflight_complete_unkept(table, lead, 200); // Report completion without a result.
            return result;
        }
        finally
        {
            // This is a no-op after completion. If the work threw, the next waiting caller runs it.
            Native.onceflight_abandon(table, lead);
        }
    }

    static void Check(int code)
    {
        if (code != 0)
            throw new InvalidOperationException(Marshal.PtrToStringAnsi(Native.onceflight_strerror(code)));
    }
}
