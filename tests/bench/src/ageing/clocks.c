// A library for LD_PRELOAD that shifts the clocks of a process while it runs.
//
// The file $AGEING_OFFSETS holds two 64-bit numbers: the seconds to add to the wall clock and to the monotonic clocks.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct offsets {
    int64_t wall;
    int64_t monotonic;
};

static struct offsets none;
static volatile const struct offsets *offsets = &none;

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_clock_nanosleep)(clockid_t, int, const struct timespec *, struct timespec *);
static long (*real_syscall)(long, ...);

// Another library's constructor may call the functions below before this one has run.
__attribute__((constructor)) static void initialize(void) {
    if (real_clock_gettime) {
        return;
    }

    real_syscall = dlsym(RTLD_NEXT, "syscall");
    real_clock_nanosleep = dlsym(RTLD_NEXT, "clock_nanosleep");
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");

    const char *path = getenv("AGEING_OFFSETS");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) {
        return;
    }

    void *mapped = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, file, 0);
    if (mapped != MAP_FAILED) {
        offsets = mapped;
    }
    close(file);
}

static int64_t offset_of(clockid_t clock) {
    switch (clock) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
        return offsets->wall;
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_COARSE:
    case CLOCK_MONOTONIC_RAW:
    case CLOCK_BOOTTIME:
        return offsets->monotonic;
    default:
        return 0;
    }
}

// Converts a deadline to the kernel's clock. One that has passed must stay positive.
static struct timespec unshifted(clockid_t clock, const struct timespec *deadline) {
    struct timespec real = *deadline;
    real.tv_sec -= offset_of(clock);
    if (real.tv_sec < 1) {
        real.tv_sec = 1;
    }
    return real;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    initialize();

    int result = real_clock_gettime(clock, now);
    if (result == 0) {
        now->tv_sec += offset_of(clock);
    }
    return result;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *remaining) {
    initialize();

    struct timespec real = flags & TIMER_ABSTIME ? unshifted(clock, time) : *time;
    return real_clock_nanosleep(clock, flags, &real, remaining);
}

// Rust's standard library waits on futexes with absolute deadlines, through this function.
long syscall(long number, ...) {
    initialize();

    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) {
        arguments[index] = va_arg(list, long);
    }
    va_end(list);

    struct timespec real;
    if (number == SYS_futex && (arguments[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && arguments[3]) {
        clockid_t clock = arguments[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
        real = unshifted(clock, (const struct timespec *)arguments[3]);
        arguments[3] = (long)&real;
    }

    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
