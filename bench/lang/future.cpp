// Prints the nanoseconds of one call of futures.hpp on a new key: future cycle THREADS N.
#include <memory>
#include <string>

#include "flight.h"
#include "futures.hpp"

namespace {

Flights flights;

void cycle(worker *worker) {
    const std::string response(RESPONSE, 'r');
    for (long k = 0; k < worker->n; k++) {
        std::string key(reinterpret_cast<const char *>(worker->keys[k]), KEY);
        auto got = flights.run(key, [&] { return std::make_shared<const std::string>(response); });
        if (got->size() != RESPONSE) exit(1);
    }
}

}  // namespace

int main(int count, char **arguments) {
    if (count < 4) return 2;
    printf("%.2f\n", timed(static_cast<unsigned>(atoi(arguments[2])), atol(arguments[3]), cycle));
    return 0;
}
