"""Tries to make the guides' programs in Rust, C and C++ lose or repeat work.

pytest runs this file only if it is named, because it needs libonceflight.rlib beside the C library:

    cargo build -p onceflight -p onceflight-c --all-features
    pytest --all ffi-tests/python/compiled_recipes.py
"""

import re
import sqlite3
from contextlib import closing

from recipe_builds import build
from recipe_programs import BURST, RecipeTest, finish_together
from recipe_text import before, block_of, edited
from test_recipes_payments import CALLING, PaymentCases
from test_recipes_processes import HANDLING, EventCases

from capi import PATIENCE

# These gates fail the work if they read a line.
RUST_GATE = 'assert!(std::io::stdin().lines().next().is_none(), "the work has failed");'
CPP_GATE = 'if (std::cin.get() != EOF) throw std::runtime_error("the work has failed");'

RUST_KEY = 'std::env::var("KEY").unwrap()'
RUST_LEASE = 'lease(std::time::Duration::from_secs(std::env::var("LEASE").unwrap().parse().unwrap()))'

RUST_PAYMENT = """
    let arguments: Vec<String> = std::env::args().collect();
    let bank = match arguments[2].as_str() {
        "accepts" => Bank::Accepts,
        "declines" => Bank::Declines,
        _ => Bank::Disconnects,
    };
    match pay(&payments, &arguments[1], bank) {
        Ok(outcome) => println!("{outcome}"),
        Err(error) => println!("{:?}", error.kind()),
    }
    Ok(())
}
"""

C_PAYMENT = """
    char key[64];
    snprintf(key, sizeof key, KEY_FORMAT, argv[1]);
    const char *bank = argv[argc - 1];
    puts(pay(payments, key, !strcmp(bank, "accepts") ? ACCEPTS : !strcmp(bank, "declines") ? DECLINES : DISCONNECTS));
    onceflight_table_free(payments);
}
"""

INSERTED = "the row is inserted"
COMMITS = [INSERTED, "attempt 2 commits"]
REPLAYS = ["attempt 2 finds the stored result"]


class CompiledTest(RecipeTest):
    def command(self, program):
        return build(self.language, program)


class EventsInRust(EventCases, CompiledTest):
    language = "rust"

    def program(self):
        replacements = {
            "builder()": f"builder().{RUST_LEASE}",
            '"evt_42"': f"&{RUST_KEY}",
            f'{HANDLING}");': f'{HANDLING}"); {RUST_GATE}',
        }
        return edited(block_of("stores/processes.md", self.language), replacements)


class EventsInCpp(EventCases, CompiledTest):
    language = "cpp"

    def program(self):
        replacements = {
            "Options()": 'Options().lease(std::stoi(std::getenv("LEASE")) * 1s)',
            '"evt_42"': 'std::getenv("KEY")',
            f'{HANDLING}\\n";': f'{HANDLING}" << std::endl; {CPP_GATE}',
        }
        return edited(block_of("stores/processes.md", self.language), replacements)


class PaymentsInRust(PaymentCases, CompiledTest):
    language = "rust"
    replayed = "paid before"
    blocked = "Unknown"

    def program(self):
        definitions = before(block_of("stores/at-most-once.md", self.language), "for bank in")
        replacements = {
            "builder()": f"builder().{RUST_LEASE}",
            "match bank": f'match {{ println!("{CALLING}"); {RUST_GATE} bank }}',
        }
        return edited(definitions, replacements) + RUST_PAYMENT


class PaymentsInC(PaymentCases, CompiledTest):
    language = "c"
    replayed = "paid before"
    blocked = "blocked: an earlier attempt may have charged the card"

    def program(self):
        definitions, _, calls = block_of("stores/at-most-once.md", self.language).partition('printf("order-7')
        key_format = edited(re.search(r'pay\(payments, (".*?")', calls)[1], {"order-7": "%s"})
        replacements = {
            "#include <stdio.h>": f"#include <stdio.h>\n#include <stdlib.h>\n#define KEY_FORMAT {key_format}",
            "main(void)": "main(int argc, char **argv)",
            "options_new();": 'options_new(); onceflight_options_set_lease_ms(options, 1000 * atoi(getenv("LEASE")));',
            "if (bank == DECLINES)": f'puts("{CALLING}"); fflush(stdout); getchar(); if (bank == DECLINES)',
        }
        return edited(definitions, replacements) + C_PAYMENT


class Transactions(CompiledTest):
    """Runs only the attempt that commits, in a process for each request."""

    language = "rust"

    def program(self):
        replacements = {
            "1..=3": "[2]",
            ".request(": ".request(&format!(",
            'order 8")': f'{{}}", {RUST_KEY}))',
            "if attempt == 1": f'println!("{INSERTED}"); {RUST_GATE} if attempt == 1',
            'println!("payments: {rows}");': "let _ = rows;",
        }
        return edited(block_of("stores/processes.md", self.language, "rusqlite"), replacements)

    def request(self, order="order 8", program=None):
        return self.spawn(self.command(program or self.program()), order)

    def rows(self):
        with closing(sqlite3.connect(self.folder / "shop.db")) as database:
            return database.execute("SELECT count(*) FROM payments").fetchone()[0]

    def test_a_refund_of_a_paid_order_writes_its_row_once(self):
        refund = edited(self.program(), {"charge": "refund"})
        for expected in (COMMITS, REPLAYS):
            self.assertEqual(self.request().finish(), expected)
            self.assertEqual(self.request(program=refund).finish(), expected)
        self.assertEqual(self.rows(), 2)

    def test_a_second_service_with_its_own_scope_writes_its_row(self):
        shipping = edited(self.program(), {"builder()": 'builder().scope("shipping")'})
        self.assertEqual([self.request().finish(), self.request(program=shipping).finish()], [COMMITS] * 2)
        self.assertEqual(self.rows(), 2)

    def test_a_failure_or_a_crash_leaves_neither_a_row_nor_a_claim(self):
        self.request().wait_for(INSERTED).send("fail").finish()
        self.request().wait_for(INSERTED).kill()
        self.assertEqual(self.rows(), 0)
        self.assertEqual((self.request().finish(), self.rows()), (COMMITS, 1))

    def test_a_result_that_cannot_be_stored_rolls_the_row_back(self):
        oversized = edited(self.program(), {'b"paid"': "&vec![0; 17 << 20]"})
        self.assertIn("TooLarge", self.request(program=oversized).finish()[-1])
        self.assertEqual(self.rows(), 0)
        self.assertEqual((self.request().finish(), self.rows()), (COMMITS, 1))

    def test_callers_that_time_out_behind_a_slow_transaction_can_retry(self):
        slow = self.request().wait_for(INSERTED)
        waiting = [self.request(), self.request("order 9")]
        finish_together(waiting)
        self.assertEqual([(caller.process.returncode, caller.count(INSERTED)) for caller in waiting], [(1, 0)] * 2)
        self.assertEqual(slow.finish(), COMMITS)
        self.assertEqual([self.request().finish(), self.request("order 9").finish()], [REPLAYS, COMMITS])
        self.assertEqual(self.rows(), 2)

    def test_a_burst_of_orders_and_duplicates_writes_one_row_for_each_order(self):
        # On a loaded machine, the last of these transactions may have to wait longer than the default timeouts.
        patience = f"std::time::Duration::from_secs({PATIENCE})"
        replacements = {
            "builder()": f"builder().store_timeout({patience})",
            'open("shop.db")?;': f'open("shop.db")?; database.busy_timeout({patience})?;',
        }
        program = edited(self.program(), replacements)
        workers = [self.request(f"order {number}", program) for number in range(BURST) for _ in range(2)]
        self.assertCountEqual(finish_together(workers), [COMMITS, REPLAYS] * BURST)
        self.assertEqual(self.rows(), BURST)
