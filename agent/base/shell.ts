// Quotes arguments for a POSIX shell.

/** Joins arguments into a shell command line, and quotes them where necessary. */
export function formatShellWords(words: readonly string[]): string {
  return words.map((word) => (/^[\w./:=@%+,-]+$/.test(word) ? word : quoted(word))).join(' ')
}

function quoted(word: string): string {
  return `'${word.replaceAll("'", "'\\''")}'`
}
