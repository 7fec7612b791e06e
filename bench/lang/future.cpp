// Prints the nanoseconds of one call of futures.hpp on a new key: future cycle N.
#include <memory>
#include <string>

#include "flight.h"
#include "futures.hpp"

namespace {

Flights flights;

void cycle(turn *turn) {
    const std::string response(RESPONSE, 'r');
    for (long k = 0; k < turn->n; k++) {
        std::string key(reinterpret_cast<const char *>(turn->keys[k]), KEY);
        auto got = flights.run(key, [&] { return std::make_shared<const std::string>(response); });
        if (got->size() != RESPONSE) exit(1);
    }
}

}  // namespace

int main(int count, char **arguments) {
    if (count < 3) return 2;
    printf("%.2f\n", timed(atol(arguments[2]), cycle));
    return 0;
}
