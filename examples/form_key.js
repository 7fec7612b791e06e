// Sends the HTML form with id="form" with a key, so that the server executes it once.
//
// The script cannot follow a redirect to another site, so respond with a link instead. It loads the target of any other
// redirect twice, which consumes flash messages.
//
// If you change the script, serve it as a separate file. The proxy shares no page that appears to contain a key, and
// recognises only this exact script as harmless.
var address = new URL(form.getAttribute("action") ?? "", document.baseURI).href; // a field may be called `action`
var draw = () => "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx" // a UUID; crypto.randomUUID needs HTTPS
  .replace(/x/g, () => (crypto.getRandomValues(new Uint8Array(1))[0] % 16).toString(16));
var orderKey = (sessionStorage[address] ??= draw()); // also after a reload
form.onsubmit = async event => {
  event.preventDefault();
  const headers = { "Idempotency-Key": orderKey, Accept: "text/html" };
  const order = { method: "POST", body: new FormData(form, event.submitter), headers };
  const answer = await fetch(address, order).catch(() => null);
  const problem = answer?.status >= 400 ? answer.headers.get("Onceflight-Problem") : null;
  if (!answer || problem === "in-progress")
    return form.append("There is no answer yet. Please send it again: it counts only once.");
  const question = {
    "key-reused": "You have sent this form before, and may have ordered. Place another order?",
    "carried-out": "This form was carried out. Please look at your orders first. Send it again as a new order?",
  }[problem];
  if (question && confirm(question)) {
    orderKey = sessionStorage[address] = draw();
    return form.onsubmit(event);
  }
  if (answer.status < 400 || problem === "response-not-kept") delete sessionStorage[address]; // the order is finished
  if (answer.redirected) return location.assign(answer.url); // such as the receipt
  const text = await answer.text(); // such as the form with its errors, or the reason for a rejection
  const isPage = answer.headers.get("Content-Type")?.startsWith("text/html");
  document.write(isPage ? text : "<pre>" + text.replaceAll("&", "&amp;").replaceAll("<", "&lt;"));
  document.close();
};
