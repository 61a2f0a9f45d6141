/* A preloaded library that lets file operations below FAULT_DIRECTORY fail.
 *
 * Those with the numbers FAULT_FIRST to FAULT_LAST fail with FAULT_ERRNO, or kill the process if
 * that is 0. Each of them is appended to the file FAULT_LOG. strace cannot do this: it counts each
 * thread and each system call separately. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static long setting(const char *name) { return atol(getenv(name)); }

static bool path_fails(const char *call, const char *path)
{
	static atomic_long calls;
	const char *directory = getenv("FAULT_DIRECTORY");
	if (strncmp(path, directory, strlen(directory)) != 0)
		return false;
	long number = ++calls;
	if (number < setting("FAULT_FIRST") || number > setting("FAULT_LAST"))
		return false;
	FILE *log = fopen(getenv("FAULT_LOG"), "a");
	fprintf(log, "%s .%s\n", call, path + strlen(directory));
	fclose(log);
	if (setting("FAULT_ERRNO") == 0)
		raise(SIGKILL);
	errno = setting("FAULT_ERRNO");
	return true;
}

static bool file_fails(const char *call, int file)
{
	char link[32], path[PATH_MAX] = "";
	snprintf(link, sizeof link, "/proc/self/fd/%d", file);
	return readlink(link, path, sizeof path - 1) > 0 && path_fails(call, path);
}

/* All arguments and results of these functions are passed as words. */
#define REPLACE(name, fails, failure)                                                    \
	long faulty_##name(long, long, long, long, long, long, long) __asm__(#name);     \
	long faulty_##name(long a, long b, long c, long d, long e, long f, long g)       \
	{                                                                                \
		static _Atomic(typeof(faulty_##name) *) real;                            \
		if (!real)                                                               \
			real = dlsym(RTLD_NEXT, #name);                                  \
		return (fails) ? (failure) : real(a, b, c, d, e, f, g);                  \
	}
#define BY_PATH(name, failure) REPLACE(name, path_fails(#name, (const char *)a), failure)
#define BY_FILE(name, failure) REPLACE(name, file_fails(#name, a), failure)

BY_PATH(open, -1)
BY_PATH(open64, -1)
BY_PATH(opendir, 0)
BY_PATH(rename, -1)
BY_PATH(unlink, -1)
BY_FILE(read, -1)
BY_FILE(pread64, -1)
BY_FILE(write, -1)
BY_FILE(writev, -1)
BY_FILE(pwrite64, -1)
BY_FILE(fsync, -1)
BY_FILE(fdatasync, -1)
BY_FILE(ftruncate64, -1)
BY_FILE(fallocate, -1)
