// With LD_PRELOAD, this library sets the wall clock of one process two hours ahead. libfaketime hangs with jemalloc.
//
// If CLOCK_LINK names a symbolic link, the clock is ahead by as many seconds as its target says. So a test can set it at any time.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long seconds_ahead(void) {
    const char *link = getenv("CLOCK_LINK");
    char target[32] = {};
    return link != nullptr && readlink(link, target, sizeof target - 1) > 0 ? atol(target) : 2 * 3600;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        now->tv_sec += seconds_ahead();
    }
    return result;
}
