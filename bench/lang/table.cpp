// Prints the nanoseconds of one Table::run on a new key: table WORKLOAD N.
//
// | workload | the work returns | C baseline |
// |-|-|-|
// | cycle | a new string of 64 bytes | c-alloc, which makes the C calls around the same work |
// | short | a string of 8 bytes, which needs no allocation | `capi cycle`, which allocates nothing either |
#include <string>
#include <string_view>

#include "flight.h"
#include "onceflight.hpp"

namespace {

const onceflight::Table table;

template <std::size_t size>
void run(turn *turn) {
    const std::string response(size, 'r');
    for (long k = 0; k < turn->n; k++) {
        const std::string_view key(reinterpret_cast<const char *>(turn->keys[k]), KEY);
        const auto answer = table.run(key, [&] { return response; });
        if (answer.body().size() != size) exit(1);
    }
}

void c_cycle(turn *turn) {
    const std::string response(RESPONSE, 'r');
    onceflight_response *none;
    onceflight_lead lead;
    for (long k = 0; k < turn->n; k++) {
        if (onceflight_begin(table.get(), turn->keys[k], KEY, 0, &lead, &none) != ONCEFLIGHT_LEAD) exit(1);
        const std::string body = response;
        const auto *data = reinterpret_cast<const std::uint8_t *>(body.data());
        if (onceflight_complete(table.get(), lead, 200, data, body.size()) != ONCEFLIGHT_OK) exit(1);
    }
}

}  // namespace

int main(int count, char **arguments) {
    const std::string_view name = count == 3 ? arguments[1] : "";
    const auto workload = name == "cycle" ? run<RESPONSE> : name == "short" ? run<8> : name == "c-alloc" ? c_cycle : nullptr;
    if (workload == nullptr) {
        fprintf(stderr, "table cycle|short|c-alloc N\n");
        return 2;
    }
    printf("%.2f\n", timed(atol(arguments[2]), workload));
    return 0;
}
