// Checks that the Node.js example repeats failed work, but not work whose result cannot be shared.
"use strict";
const assert = require("assert");
const { once } = require("../../examples/node/once");

async function main() {
  await assert.rejects(once("order", () => Promise.reject(new RangeError())), RangeError);

  const unserializable = { cancel() {} };
  let executions = 0;
  async function work() {
    executions++;
    return unserializable;
  }
  const [leader, follower] = await Promise.allSettled([once("order", work), once("order", work)]);
  await assert.rejects(once("order", work));
  console.log(`executions: ${executions}`);
  assert.strictEqual(leader.value, unserializable);
  assert.strictEqual(follower.status, "rejected");
}

main();
