import Glibc
import Synchronization

/// The answer to a reader that waits.
package enum ReadVerdict: Equatable, Sendable {
    case allow
    /// The reader of an EROFS mount sees EIO in any case, a reader of the file itself this error.
    case deny(ReadRefusal)
}

/// The errors that fanotify takes in FAN_DENY_ERRNO. Any other would leave the reader blocked (docs/internals/kernel.md, law 8).
package enum ReadRefusal: Sendable {
    case io, noSpace, again, busy

    var number: Int32 {
        switch self {
        case .io: EIO
        case .noSpace: ENOSPC
        case .again: EAGAIN
        case .busy: EBUSY
        }
    }
}

/// The part of an engine that answers waiting readers. Each has a number, which is free for another one after the
/// answer.
package protocol ReaderAnswers: AnyObject, Sendable {
    func answer(_ number: Int32, _ verdict: ReadVerdict)
    /// The thread whose death should end this wait, since it may be unable to exit before; 0 for none.
    func killableThread(of number: Int32) -> Int32
}

/// A reader that waits for our answer, whichever engine holds it. It ends in exactly one way: `allow`, `deny`, or
/// dropping it, which denies with EIO.
package struct PendingAccess: ~Copyable, Sendable {
    private let answers: any ReaderAnswers
    package let number: Int32
    /// The answer that is given when this value ends.
    private var verdict = ReadVerdict.deny(.io)

    /// Takes over a reader that the engine's journal has recorded.
    package init(_ number: Int32, of answers: any ReaderAnswers) {
        self.answers = answers
        self.number = number
    }

    var killableThread: Int32 { answers.killableThread(of: number) }

    /// Lets the reader go on. Call only after the bytes were verified and written.
    package consuming func allow() { answer(with: .allow) }

    /// Gives the reader an error.
    package consuming func deny(_ refusal: ReadRefusal) { answer(with: .deny(refusal)) }

    private consuming func answer(with verdict: ReadVerdict) {
        self.verdict = verdict
    }

    deinit { answers.answer(number, verdict) }
}

/// A reader that waits for several things at once: it goes on when all of them were allowed, and fails with the first
/// that is denied.
package final class JointAccess: ReaderAnswers {
    private struct State: ~Copyable {
        var access: PendingAccess?
        var left: Int
    }
    private let state: Mutex<State>
    private let thread: Int32
    /// Whether everything is still there, since the first part may have gone while the last one came.
    private let isComplete: @Sendable () -> Bool

    /// `count` answers will come.
    package init(_ access: consuming PendingAccess, count: Int, isComplete: @escaping @Sendable () -> Bool) {
        thread = access.killableThread
        state = Mutex(State(access: consume access, left: count))
        self.isComplete = isComplete
    }

    package func killableThread(of number: Int32) -> Int32 { thread }

    /// Denies the reader without waiting for the remaining answers. False if it was answered already.
    package func cancel() -> Bool {
        guard let access = state.withLock({ $0.access.take() }) else { return false }
        access.deny(.io)
        return true
    }

    package func answer(_ number: Int32, _ verdict: ReadVerdict) {
        let access = state.withLock { state -> PendingAccess? in
            state.left -= 1
            return verdict == .allow && state.left > 0 ? nil : state.access.take()
        }
        guard let access else { return }
        switch verdict {
        case .allow: if isComplete() { access.allow() } else { access.deny(.io) }
        case .deny(let refusal): access.deny(refusal)
        }
    }
}
