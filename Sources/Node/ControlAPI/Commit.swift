import CCommit

/// The commit that this program was built from: 12 hexadecimal digits, followed by `-dirty` if the tree had uncommitted
/// changes. Nil in a program that was built without the Makefile.
package let chunkdCommit: String? = {
    let text: String = String(cString: chunkd_commit())
    return text.isEmpty ? nil : text
}()
