/* Names that Debian's static libraries use, from glibc 2.38 and from libbacktrace. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

long __isoc23_strtol(const char *text, char **end, int base) { return strtol(text, end, base); }

unsigned long long __isoc23_strtoull(const char *text, char **end, int base) {
    return strtoull(text, end, base);
}

int __isoc23_sscanf(const char *text, const char *format, ...) {
    va_list places;
    va_start(places, format);
    int count = vsscanf(text, format, places);
    va_end(places);
    return count;
}

int __isoc23_fscanf(FILE *file, const char *format, ...) {
    va_list places;
    va_start(places, format);
    int count = vfscanf(file, format, places);
    va_end(places);
    return count;
}

/* A failed assertion prints its text, and no trace. */
void *backtrace_create_state(void) { return NULL; }

void backtrace_print(void) {}
