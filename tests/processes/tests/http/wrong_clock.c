// With LD_PRELOAD, this library sets the wall clock of one process two hours ahead. libfaketime hangs with jemalloc.
//
// If CLOCK_LINK names a symbolic link, the clock is ahead by as many seconds as its target says. So a test can set it at any time.
// Otherwise each start looks like a new boot of the machine, so that the uptime does not reveal the error.
// A time service seems to confirm the clock.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/timex.h>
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

int adjtimex(struct timex *state) {
    state->maxerror = 0;
    return TIME_OK;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & (O_CREAT | O_TMPFILE) ? va_arg(rest, mode_t) : 0;
    va_end(rest);

    bool is_new_boot = getenv("CLOCK_LINK") == nullptr && strcmp(path, "/proc/sys/kernel/random/boot_id") == 0;
    return syscall(SYS_openat, AT_FDCWD, is_new_boot ? "/proc/sys/kernel/random/uuid" : path, flags, mode);
}
