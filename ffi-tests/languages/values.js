// Checks that the Node.js example gives every caller an equal value of the same type.
"use strict";
const assert = require("assert");
const { once } = require("../../examples/node/once");

async function main() {
  const values = ["42 pages", "Grüße", Buffer.from([255, 0, 10]), "", null, undefined, 42, { pages: [1, 2.5] }];
  for (const [key, value] of values.entries()) {
    const work = () => new Promise((resolve) => setTimeout(resolve, 50, value));
    const results = await Promise.all([1, 2, 3].map(() => once(`key ${key}`, work)));
    results.push(await once(`key ${key}`, work));
    for (const result of results) assert.deepStrictEqual(result, value);
  }
  console.log("all values are equal"); // The process must then exit by itself.
}

main();
