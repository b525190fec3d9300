import Glibc

/// Answers the events of a fanotify group.
///
/// The event's descriptor is closed only after the answer, and after the journal forgot it. Until then its number must
/// not be given to another event (docs/internals/kernel.md, law 5).
package final class GroupAnswers: ReaderAnswers {
    private let group: Group
    private let journal: AccessJournal

    package init(_ group: Group, _ journal: AccessJournal) { (self.group, self.journal) = (group, journal) }

    /// The kernel itself releases a reader that is killed.
    package func killableThread(of number: Int32) -> Int32 { 0 }

    package func answer(_ number: Int32, _ verdict: ReadVerdict) {
        group.answer(number, verdict)
        journal.clear(number)
        close(number)
    }
}
