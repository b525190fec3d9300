/// Issues certificates.
enum Placeholder {}
