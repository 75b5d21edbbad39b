// Unmaps the pages of the executable's relocation table (docs/design/dependencies.md). The dynamic
// loader reads all of it before `main`, and nothing reads it again, but its megabytes would stay
// resident for as long as the process runs.
//
// It is written in C because `madvise` is unsafe code in Rust. The pages are read-only and backed
// by the file, so the kernel maps them again if they are needed after all.

#include <link.h>
#include <stdint.h>
#include <sys/mman.h>
#include <unistd.h>

// The linker defines it at the address at which the executable is loaded.
extern const char __ehdr_start[] __attribute__((visibility("hidden")));

__attribute__((constructor)) static void release_relocations(void) {
    uintptr_t start = 0, size = 0;
    for (const ElfW(Dyn) *entry = _DYNAMIC; entry->d_tag != DT_NULL; entry++) {
        if (entry->d_tag == DT_RELA) start = entry->d_un.d_ptr;
        if (entry->d_tag == DT_RELASZ) size = entry->d_un.d_val;
    }
    // glibc has added the load address to the entry. Other loaders do not, and are left alone.
    if (start < (uintptr_t)__ehdr_start) return;
    // Only whole pages of the table are released.
    uintptr_t page_mask = (uintptr_t)sysconf(_SC_PAGESIZE) - 1;
    uintptr_t first = (start + page_mask) & ~page_mask, end = (start + size) & ~page_mask;
    if (first < end) madvise((void *)first, end - first, MADV_DONTNEED);
}
