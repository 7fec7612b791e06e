// Checks that the C# example repeats failed work, but not work that returns null or no bytes.
using System;

static class FinishedWork
{
    static readonly Once once = new Once(TimeSpan.FromMinutes(1));
    static int executions;

    static void Main()
    {
        Expect("ArithmeticException", "order", Fail);
        Expect("null", "order", ReturnNull);
        Expect("InvalidOperationException", "order", ReturnNull);
        Expect("0 bytes", "empty", () => new byte[0]);
        Expect("0 bytes", "empty", Fail);
        Console.WriteLine($"executions: {executions}");
    }

    static byte[] Fail()
    {
        throw new ArithmeticException();
    }

    static byte[] ReturnNull()
    {
        executions++;
        return null;
    }

    static void Expect(string expected, string key, Func<byte[]> work)
    {
        string outcome;
        try
        {
            var result = once.Run(key, work);
            outcome = result == null ? "null" : $"{result.Length} bytes";
        }
        catch (Exception error)
        {
            outcome = error.GetType().Name;
        }
        if (outcome != expected)
            Console.WriteLine($"{key}: expected {expected}, got {outcome}");
    }
}
