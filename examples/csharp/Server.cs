// GET /export?bytes=N slowly generates N random bytes. Requests for the same N share one result.
// mcs Once.cs Server.cs -out:Server.exe && mono Server.exe 8080
using System;
using System.Net;
using System.Text;
using System.Threading;

static class Server
{
    static void Main(string[] arguments)
    {
        var exports = new Once(TimeSpan.FromMinutes(1));
        var server = new HttpListener();
        server.Prefixes.Add($"http://127.0.0.1:{arguments[0]}/");
        server.IgnoreWriteExceptions = true; // Otherwise a client that disconnects ends the process.
        server.Start();
        while (true)
        {
            var context = server.GetContext();
            try
            {
                new Thread(() => Handle(context, exports)).Start(); // A waiting request blocks its thread.
            }
            catch (SystemException) // A stampede can use up the threads for a while.
            {
                context.Response.StatusCode = 503;
                context.Response.Close();
            }
        }
    }

    static void Handle(HttpListenerContext context, Once exports)
    {
        var size = context.Request.QueryString["bytes"];
        byte[] body;
        try
        {
            body = exports.Run("export " + size, () => Export(int.Parse(size)));
        }
        catch (Exception error)
        {
            context.Response.StatusCode = 500;
            body = Encoding.UTF8.GetBytes(error.Message);
        }
        context.Response.Close(body, true);
    }

    static byte[] Export(int length)
    {
        Thread.Sleep(300);
        var export = new byte[length];
        new Random().NextBytes(export);
        return export;
    }
}
