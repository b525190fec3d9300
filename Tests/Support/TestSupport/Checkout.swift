/// The repository from which the tests were built.
package enum Checkout {
    /// The absolute path of a file, given relative to the top of the repository.
    package static func path(_ relative: String) -> String {
        #filePath.split(separator: "/").dropLast(4).map { "/" + $0 }.joined() + "/" + relative
    }
}
