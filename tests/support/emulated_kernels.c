/* Runs the kernels of a library for emulated_kernels.py, over stdin and stdout. Their arguments point into Python's
 * memory. So a page that a kernel misses is fetched to the same address here, and is sent back after the call. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>

enum { FETCH, STORE, RESULT };
enum { PAGE = 4096, MAX_PAGES = 1 << 16 };

/* On 64-bit ARM, integers and floats have separate registers, and a function ignores further arguments. So one type
 * serves all kernels. */
#define FOUR_WORDS int64_t, int64_t, int64_t, int64_t
#define FOUR(X) (X)[0], (X)[1], (X)[2], (X)[3]
typedef int kernel(float, float, FOUR_WORDS, FOUR_WORDS, FOUR_WORDS, FOUR_WORDS);

static void *volatile pages[MAX_PAGES];
static volatile int page_count;

/* Replaces that of libc, whose instruction `dc zva` QEMU 7 does not resume correctly after a missing page. */
void *memset(void *to, int value, size_t count) {
    for (size_t i = 0; i < count; i++) ((volatile char *)to)[i] = (char)value;
    return to;
}

static void send_header(int64_t kind, int64_t number) { fwrite((int64_t[]){kind, number}, sizeof(int64_t), 2, stdout); }

static void fetch_page(int number, siginfo_t *fault, void *context) {
    void *page = (void *)((uintptr_t)fault->si_addr / PAGE * PAGE);
    if (page_count == MAX_PAGES) abort();
    if (mmap(page, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) != page) abort();
    pages[page_count++] = page;
    send_header(FETCH, (int64_t)page);
    fflush(stdout);
    if (!fread(page, PAGE, 1, stdin)) exit(1);
}

int main(int count, char **arguments) {
    void *library = dlopen(arguments[1], RTLD_NOW);
    if (!library) {
        fputs(dlerror(), stderr);
        return 1;
    }
    sigaction(SIGSEGV, &(struct sigaction){.sa_sigaction = fetch_page, .sa_flags = SA_SIGINFO}, NULL);
    struct {
        char name[32];
        float floats[2];
        int64_t words[16];
    } call;
    while (fread(&call, sizeof(call), 1, stdin)) {
        kernel *run = dlsym(library, call.name);
        const int64_t *w = call.words;
        const int result = run(call.floats[0], call.floats[1], FOUR(w), FOUR(w + 4), FOUR(w + 8), FOUR(w + 12));
        while (page_count) {
            void *page = pages[--page_count];
            send_header(STORE, (int64_t)page);
            fwrite(page, PAGE, 1, stdout);
            munmap(page, PAGE);
        }
        send_header(RESULT, result);
        fflush(stdout);
    }
}
