/* The functions of glibc that Debian's static libraries call, and for which musl has no equal.
 *
 * Most come from _FORTIFY_SOURCE: they also get the size of the destination, and end the process
 * rather than overflow it. They are written in C, because stable Rust cannot define variadic
 * functions. libc_shims.rs has the stand-ins that only need another name. */

#undef _FORTIFY_SOURCE
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Weak, because the run-time libraries of some compilers have a few of them. */
#define STAND_IN __attribute__((weak, visibility("hidden")))

static void check_room(size_t needed, size_t room)
{
	if (needed > room) {
		fputs("buffer overflow detected\n", stderr);
		abort();
	}
}

STAND_IN void *__memcpy_chk(void *to, const void *from, size_t size, size_t room)
{
	check_room(size, room);
	return memcpy(to, from, size);
}

STAND_IN void *__memmove_chk(void *to, const void *from, size_t size, size_t room)
{
	check_room(size, room);
	return memmove(to, from, size);
}

STAND_IN void *__memset_chk(void *to, int byte, size_t size, size_t room)
{
	check_room(size, room);
	return memset(to, byte, size);
}

STAND_IN char *__strcat_chk(char *to, const char *from, size_t room)
{
	check_room(strlen(to) + strlen(from) + 1, room);
	return strcat(to, from);
}

STAND_IN int __vsnprintf_chk(char *to, size_t size, int level, size_t room, const char *format,
			     va_list arguments)
{
	(void)level;
	check_room(size, room);
	return vsnprintf(to, size, format, arguments);
}

STAND_IN int __snprintf_chk(char *to, size_t size, int level, size_t room, const char *format, ...)
{
	va_list arguments;
	va_start(arguments, format);
	int length = __vsnprintf_chk(to, size, level, room, format, arguments);
	va_end(arguments);
	return length;
}

STAND_IN int __sprintf_chk(char *to, int level, size_t room, const char *format, ...)
{
	va_list arguments;
	va_start(arguments, format);
	/* An unknown size is SIZE_MAX, which some versions of musl refuse. */
	size_t size = room < INT_MAX ? room : INT_MAX;
	int length = __vsnprintf_chk(to, size, level, room, format, arguments);
	va_end(arguments);
	check_room(length < 0 ? 0 : (size_t)length + 1, room);
	return length;
}

STAND_IN int __fprintf_chk(FILE *file, int level, const char *format, ...)
{
	(void)level;
	va_list arguments;
	va_start(arguments, format);
	int length = vfprintf(file, format, arguments);
	va_end(arguments);
	return length;
}
