// Tells ThreadSanitizer about continuations that are resumed before their task suspends. The runtime reports the
// release on the task, but the acquire only if it has to schedule the task again. Every return from an async call frees
// that call's frame, so the acquire is reported there.
void __tsan_acquire(void *address);

#define SWIFT __attribute__((swiftcall))
#define FREE_FRAME "swift_task_dealloc"

SWIFT void *swift_task_getCurrent(void);
SWIFT void real_free_frame(void *frame) __asm__("__real_" FREE_FRAME);
SWIFT void wrapped_free_frame(void *frame) __asm__("__wrap_" FREE_FRAME);

SWIFT void wrapped_free_frame(void *frame) {
    void *task = swift_task_getCurrent();
    if (task)
        __tsan_acquire(task);
    real_free_frame(frame);
}
