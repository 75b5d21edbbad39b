// A replica's wall clock, wrong by as many seconds as a file says. `clock.rs` compiles it, the loader puts it before the C library.
//
// Not libfaketime: it looks symbols up when it is first asked for the time, which takes memory. The first who asks is jemalloc, while
// it starts, and then either waits for the other.
//
// Only clock_gettime is lied to, by which Rust tells the time. RocksDB asks gettimeofday, and hands the kernel moments until which it
// waits: these two have to agree.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The soak test gives all programs of a machine the same file, whatever their environment.
#ifndef OFFSET_FILE
#define OFFSET_FILE getenv("KONTIKI_CHAOS_CLOCK")
#endif

static const volatile long *wrong_by;
static int (*real)(clockid_t, struct timespec *);

__attribute__((constructor)) static void begin(void) {
    const char *path = OFFSET_FILE;
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *mapped = mmap(NULL, sizeof *wrong_by, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    wrong_by = mapped;
    real = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    // Others start before this file does.
    int failed = real ? real(clock, now) : (int)syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME && wrong_by) now->tv_sec += *wrong_by;
    return failed;
}
