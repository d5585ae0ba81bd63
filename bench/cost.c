/*
 * Preloaded into the engines by bench/cost. Counts wake-ups, allocations and copies, and on SIGUSR2 has callgrind write its counts
 * together with these. Needs glibc.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <linux/io_uring.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <valgrind/callgrind.h>

/* Smaller copies move structures, not payload. */
#define PAYLOAD_MIN 2048
#define SECOND_NS 1000000000L
#define SLICE_NS 10000000
#define LATE_NS 1000000
#define READING_NS 2000

void *__libc_malloc(size_t size);
void *__libc_calloc(size_t count, size_t size);
void *__libc_realloc(void *old, size_t size);
void *__memmove_chk(void *to, const void *from, size_t len, size_t room);

/* Valgrind runs one thread at a time. */
static unsigned long allocations, copied, wakeups, added_calls;
static long now_ns, tick_ns = LONG_MAX;
static int tick_fd;
static long (*real_syscall)(long, ...);

void *malloc(size_t size)
{
	allocations++;
	return __libc_malloc(size);
}

void *calloc(size_t count, size_t size)
{
	allocations++;
	return __libc_calloc(count, size);
}

void *realloc(void *old, size_t size)
{
	allocations++;
	return __libc_realloc(old, size);
}

void *memmove(void *to, const void *from, size_t len)
{
	if (len >= PAYLOAD_MIN)
		copied += len;
	return __memmove_chk(to, from, len, len);
}

void *memcpy(void *to, const void *from, size_t len) __attribute__((alias("memmove")));

static long real_ns(void)
{
	struct timespec real;

	added_calls++;
	real_syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &real);
	return real.tv_sec * SECOND_NS + real.tv_nsec;
}

/* The engine's tick follows the clock below too. */
int timerfd_settime(int fd, int flags, const struct itimerspec *new, struct itimerspec *old)
{
	const struct itimerspec never = { 0 };

	tick_fd = fd;
	tick_ns = now_ns + new->it_value.tv_sec * SECOND_NS + new->it_value.tv_nsec;
	return real_syscall(SYS_timerfd_settime, fd, flags, &never, old);
}

static void expire_tick(void)
{
	const struct itimerspec now = { .it_value.tv_nsec = 1 };

	if (now_ns < tick_ns)
		return;
	tick_ns = LONG_MAX;
	added_calls++;
	real_syscall(SYS_timerfd_settime, tick_fd, 0, &now, NULL);
}

/*
 * Debian 12's valgrind lets no other thread run, and delivers no signal, while one waits in io_uring_enter(2). So wait in
 * slices, and yield between them. The counts leave out what that adds.
 */
static long wait_in_slices(long ring, const struct __kernel_timespec *limit)
{
	long left = limit ? limit->tv_sec * SECOND_NS + limit->tv_nsec : LONG_MAX;

	do {
		struct __kernel_timespec slice = { .tv_nsec = left < SLICE_NS ? left : SLICE_NS };
		struct io_uring_getevents_arg argument = { .ts = (unsigned long)&slice };
		long began;

		sched_yield();
		expire_tick();
		began = real_ns();
		added_calls += 2;
		if (real_syscall(SYS_io_uring_enter, ring, 0, 1, IORING_ENTER_GETEVENTS | IORING_ENTER_EXT_ARG, &argument,
				 sizeof(argument)) == 0)
			return 0;
		if (errno != ETIME)
			return -1;
		/* A slice that ends late was not idle: the other engine had the CPU. */
		if (real_ns() - began < slice.tv_nsec + LATE_NS) {
			now_ns += slice.tv_nsec;
			left -= SLICE_NS;
		}
	} while (left > 0);
	return -1;
}

long wrap(long number, long ring, long submit, long wanted, long flags, long argument, long size) __asm__("syscall");
long wrap(long number, long ring, long submit, long wanted, long flags, long argument, long size)
{
	const struct io_uring_getevents_arg *limit = (void *)argument;

	if (number != SYS_io_uring_enter || (unsigned int)wanted == 0)
		return real_syscall(number, ring, submit, wanted, flags, argument, size);
	wakeups++;
	if (real_syscall(number, ring, submit, 0, 0, 0, 0) < 0)
		return -1;
	return wait_in_slices(ring, flags & IORING_ENTER_EXT_ARG ? (void *)limit->ts : NULL);
}

/*
 * How often timers fire must not depend on how slowly valgrind runs. So the monotonic clock advances only by a fixed step
 * for each reading, and by the waits that time out.
 */
int clock_gettime(clockid_t clock, struct timespec *time)
{
	if (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME) {
		now_ns += READING_NS;
		*time = (struct timespec){ .tv_sec = now_ns / SECOND_NS, .tv_nsec = now_ns % SECOND_NS };
		return 0;
	}
	/* This is a system call only because valgrind has no vDSO. */
	added_calls++;
	return real_syscall(SYS_clock_gettime, clock, time);
}

static void dump(int signal)
{
	char text[128];

	(void)signal;
	snprintf(text, sizeof(text), "counts %lu %lu %lu %lu", added_calls, wakeups, allocations, copied);
	added_calls = wakeups = allocations = copied = 0;
	CALLGRIND_DUMP_STATS_AT(text);
}

__attribute__((constructor)) static void install(void)
{
	real_syscall = dlsym(RTLD_NEXT, "syscall");
	/* An hour ahead, so that no deadline that a thread gives the kernel has passed already. */
	now_ns = real_ns() + 3600 * SECOND_NS;
	signal(SIGUSR2, dump);
}
