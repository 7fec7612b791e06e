"""Tests of a double click at a slow bank, which test_browser.py and test_browser_flask.py run on their shops."""

from support import until

WAITING = "still working on it"
# `submitsByTimer` resolves once the page's timer has fired, and says whether it has submitted a form.
OBSERVE_TIMER = """
    let hasSubmitted = false;
    addEventListener("formdata", () => (hasSubmitted = true), true);
    const start = window.setTimeout;
    window.submitsByTimer = new Promise((resolve) => {
        window.setTimeout = (callback, delay) => start(() => (callback(), resolve(hasSubmitted)), delay);
    });
"""


class SlowBank:
    """The test class provides `open_form`, `pay`, the text of a `receipt`, and the bank's `gate` and `charges`."""

    def double_click(self, card):
        """Submits the form twice. The bank responds after the waiting page has polled once."""
        self.browser.call("Page.enable")
        self.browser.call("Page.addScriptToEvaluateOnNewDocument", source=OBSERVE_TIMER)
        self.gate.unlink()
        self.addCleanup(self.gate.touch)
        self.open_form()
        self.pay(card)
        until(self.gate.with_name("bank-was-called").exists, "the call to the bank")
        self.browser.call("Page.stopLoading")
        self.pay(card)
        self.browser.until(WAITING)
        self.browser.run("document.querySelector('h1')?.remove()")
        self.browser.until(WAITING)
        self.gate.touch()

    def go_back_to_the_form(self):
        while WAITING in self.browser.back():
            self.assertIs(self.browser.run("submitsByTimer"), False, "the waiting page has polled again")

    def assert_one_charge(self):
        self.assertEqual(len(self.charges.read_text().splitlines()), 1)

    def test_a_slow_payment_ends_with_the_receipt(self):
        self.double_click("4242")
        self.browser.until(self.receipt)
        self.assert_one_charge()

    def test_a_slow_decline_lets_the_customer_go_back_and_pay(self):
        self.double_click("0000")
        self.browser.until("Your request was not accepted")
        self.go_back_to_the_form()
        self.pay("4242")
        self.browser.until(self.receipt)
        self.assert_one_charge()

    def test_a_timeout_after_the_charge_ends_with_a_warning(self):
        self.double_click("8888")
        self.browser.until("You may have been charged")
        self.assert_one_charge()
