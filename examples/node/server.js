// GET /export?bytes=N slowly generates N random bytes. Requests for the same N share one result.
// node server.js 8080
"use strict";
const { randomBytes } = require("crypto");
const http = require("http");
const { setTimeout: sleep } = require("timers/promises");
const { once } = require("./once");

const server = http.createServer(async (request, response) => {
  try {
    const size = new URL(request.url, "http://localhost").searchParams.get("bytes");
    const body = await once(`export ${size}`, async () => {
      await sleep(300);
      return randomBytes(Number(size));
    });
    response.end(body);
  } catch (error) {
    response.writeHead(500).end(error.message);
  }
});
server.listen(Number(process.argv[2]), "127.0.0.1");
