// Tells ThreadSanitizer about contended locks of Swift's Mutex. That path is in libswiftSynchronization, which is not
// instrumented, so every value under a contended lock would be reported as a race. The linker's --wrap puts these
// functions in front of the library's.
#include <stdint.h>

void __tsan_acquire(void *address);
void __tsan_release(void *address);

#define SWIFT __attribute__((swiftcall))
#define SELF __attribute__((swift_context))
#define LOCK "$s15Synchronization12_MutexHandleV9_lockSlowyys6UInt32VF"
#define UNLOCK "$s15Synchronization12_MutexHandleV11_unlockSlowyyF"

SWIFT void real_lock(uint32_t thread, SELF void *mutex) __asm__("__real_" LOCK);
SWIFT void real_unlock(SELF void *mutex) __asm__("__real_" UNLOCK);
SWIFT void wrapped_lock(uint32_t thread, SELF void *mutex) __asm__("__wrap_" LOCK);
SWIFT void wrapped_unlock(SELF void *mutex) __asm__("__wrap_" UNLOCK);

SWIFT void wrapped_lock(uint32_t thread, SELF void *mutex) {
    real_lock(thread, mutex);
    __tsan_acquire(mutex);
}

SWIFT void wrapped_unlock(SELF void *mutex) {
    __tsan_release(mutex);
    real_unlock(mutex);
}
