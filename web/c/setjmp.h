/* Lua raises errors with longjmp. Older versions of wasi-libc lack this header. */
#pragma once

/* Room for the struct jump_target of runtime.c. */
typedef void *jmp_buf[4];

int setjmp(jmp_buf) __attribute__((returns_twice));
_Noreturn void longjmp(jmp_buf, int);

#define _setjmp setjmp
#define _longjmp longjmp
