// Two functions that GCC 12's static libraries call and glibc 2.34 lacks. With them, a binary that is linked on Debian 12 also runs
// on RHEL 9 and Ubuntu 22.04. They are hidden, so other libraries in the process keep using the C library's own.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <link.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/random.h>

#define HIDDEN __attribute__((visibility("hidden")))

// From glibc 2.36. libstdc++ calls it for std::random_device.
HIDDEN uint32_t arc4random(void) {
    uint32_t value;
    while (getrandom(&value, sizeof value, 0) != (ssize_t)sizeof value) {
        if (errno != EINTR) {
            abort();
        }
    }
    return value;
}

struct search {
    uintptr_t address;
    struct dl_find_object *result;
};

// Stops the iteration at the loaded object that contains the address.
static int visit_object(struct dl_phdr_info *object, size_t size, void *data) {
    (void)size;
    struct search *search = data;
    struct dl_find_object found = {0};
    for (int i = 0; i < object->dlpi_phnum; i++) {
        const ElfW(Phdr) *segment = &object->dlpi_phdr[i];
        uintptr_t start = object->dlpi_addr + segment->p_vaddr;
        if (segment->p_type == PT_GNU_EH_FRAME) {
            found.dlfo_eh_frame = (void *)start;
        } else if (segment->p_type == PT_LOAD && search->address - start < segment->p_memsz) {
            found.dlfo_map_start = (void *)start;
            found.dlfo_map_end = (void *)(start + segment->p_memsz);
        }
    }
    if (found.dlfo_map_end == NULL) {
        return 0;
    }
    *search->result = found;
    return 1;
}

// From glibc 2.35. libgcc calls it to find the unwind tables for panics, exceptions and backtraces, and reads only their address.
HIDDEN int _dl_find_object(void *address, struct dl_find_object *result) {
    struct search search = {(uintptr_t)address, result};
    return dl_iterate_phdr(visit_object, &search) ? 0 : -1;
}
