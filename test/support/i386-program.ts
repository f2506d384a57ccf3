// Generates 32-bit x86 Linux programs, to test that they run on x86-64 and that the seccomp filter
// applies to them.

/**
 * The program's output and exit code. The code is EPERM from the filter, because keyctl itself
 * would return a different error.
 */
export const i386Output = '32 bits\n1\n'

const call = [0xcd, 0x80]
/** neg eax; mov ebx, eax; exit. */
const exitWithError = [0xf7, 0xd8, 0x89, 0xc3, 0xb8, ...word(1), ...call]

/** Returns a 32-bit program that prints a line, calls keyctl and exits with the errno. */
export function i386Program(): Buffer {
  const text = Buffer.from('32 bits\n')
  return executable(text, (at) => [
    ...[0xb8, ...word(4), 0xbb, ...word(1), 0xb9, ...word(at), 0xba, ...word(text.length), ...call],
    ...[0xb8, ...word(288), 0x31, 0xdb, 0x31, 0xc9, ...call],
    ...exitWithError,
  ])
}

/**
 * Returns a 32-bit program that opens a socket through socketcall and exits with the errno, or with
 * 0 on success.
 */
export function socketProgram(kind: { readonly family: number; readonly type: number }): Buffer {
  const values = Buffer.from([...word(kind.family), ...word(kind.type), ...word(0)])
  return executable(values, (at) => [
    ...[0xb8, ...word(102), 0xbb, ...word(1), 0xb9, ...word(at), ...call],
    ...[0x85, 0xc0, 0x78, 0x02, 0x31, 0xc0], // test eax, eax; js +2; xor eax, eax
    ...exitWithError,
  ])
}

function word(value: number): readonly number[] {
  return [0, 8, 16, 24].map((by) => (value >> by) & 0xff)
}

/** Builds an ELF executable. `code` receives the address of `text`. */
function executable(text: Buffer, code: (at: number) => readonly number[]): Buffer {
  const [base, head] = [0x8048000, 84]
  const size = head + code(0).length
  const half = (value: number): readonly number[] => word(value).slice(0, 2)
  return Buffer.from([
    ...[0x7f, 0x45, 0x4c, 0x46, 1, 1, 1, ...new Array<number>(9).fill(0)],
    ...[...half(2), ...half(3), ...word(1), ...word(base + head), ...word(52), ...word(0)],
    ...[...word(0), ...half(52), ...half(32), ...half(1), ...half(0), ...half(0), ...half(0)],
    // The file has one segment, which is readable and executable.
    ...[...word(1), ...word(0), ...word(base), ...word(base)],
    ...[...word(size + text.length), ...word(size + text.length), ...word(5), ...word(0x1000)],
    ...[...code(base + size), ...text],
  ])
}
