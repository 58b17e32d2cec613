// The header compiles as C++, and its functions have C linkage.
#include <plimsoll.h>

#include <memory>

int main() {
    plimsoll_options_t options{};
    options.size = sizeof options;
    plimsoll_engine_t *engine;
    std::unique_ptr<plimsoll_error_t, void (*)(void *)> error(
        plimsoll_open("missing.yaml", &options, &engine), plimsoll_free);
    return error && error->kind == PLIMSOLL_INVALID && !engine ? 0 : 1;
}
