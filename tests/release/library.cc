// Stands in for RocksDB in `scripts/test-release`: uses the parts of the C++ runtime that call packaging/glibc_compat.c.
#include <random>
#include <stdexcept>

extern "C" bool catches_exception() {
    try {
        std::random_device random("arc4random");
        throw std::range_error(std::to_string(random()));
    } catch (const std::range_error &) {
        return true;
    }
}
