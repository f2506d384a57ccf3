// Builds a static executable of a few kilobytes from a table of instructions, most of which are
// system calls.
//
// The parent process of a container must be small and must outlive the agent. Node cannot be that
// parent, because Node cannot safely fork. The agent therefore generates a program for each
// container. All of these programs contain the same 133-byte interpreter, which executes the table:
//
//   instruction:  operation | six arguments | address of the result | next if negative | next if zero
//
//   operation >= 0: that system call       -1: first minus second       -2, -3: the number at an address
//
// Results are stored in variables. A variable that is used as an argument is first copied into the
// instruction. After clone, parent and child execute the same table in separate memory, and the
// child sees the result zero. A failed instruction and its result are stored at the start of the
// data segment for error reporting.
//
//   0x400000  header, interpreter                        0x501000  instructions
//   0x10000000  failed instruction, its result, variables, strings        0x20000000  zeroed buffers

import { assert } from '../../../../core/base/assert.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { hasOpenat2 } from '../../../../net/linux/file.ts'
import { ownProcessor, type Processor, syscallNumbers } from './syscalls.ts'

/** A 64-bit variable of the generated program, identified by its address. */
export interface ProgramValue {
  readonly address: number
}

/** A jump target in the generated program. */
export interface Label {
  index: number | undefined
}

/**
 * The system calls that resolve a path with the privileges of the host's root user. Only the source
 * files listed in scripts/test/tidy.ts are allowed to use them. Paths inside a container must be
 * resolved by inside-program.ts.
 */
export type PathCall =
  | 'chdir'
  | 'execve'
  | 'fchownat'
  | 'lgetxattr'
  | 'mkdirat'
  | 'mknodat'
  | 'mount'
  | 'mount_setattr'
  | 'move_mount'
  | 'open_tree'
  | 'openat'
  | 'openat2'
  | 'pivot_root'
  | 'readlinkat'
  | 'renameat'
  | 'renameat2'
  | 'symlinkat'
  | 'umount2'
  | 'unlinkat'

/** System calls that do not resolve a path. */
export type PlainCall =
  | 'capset'
  | 'clock_gettime'
  | 'clone'
  | 'close'
  | 'close_range'
  | 'dup3'
  | 'exit_group'
  | 'fchdir'
  | 'fchown'
  | 'fcntl'
  | 'flock'
  | 'fstatfs'
  | 'ftruncate'
  | 'getcwd'
  | 'getpid'
  | 'ioctl'
  | 'keyctl'
  | 'kill'
  | 'lseek'
  | 'nanosleep'
  | 'pipe2'
  | 'ppoll'
  | 'prctl'
  | 'prlimit64'
  | 'pwrite64'
  | 'read'
  | 'recvmsg'
  | 'rt_sigaction'
  | 'rt_sigprocmask'
  | 'rt_sigtimedwait'
  | 'seccomp'
  | 'sendmsg'
  | 'setdomainname'
  | 'setgroups'
  | 'sethostname'
  | 'setns'
  | 'setpgid'
  | 'setresgid'
  | 'setresuid'
  | 'setsid'
  | 'signalfd4'
  | 'socketpair'
  | 'syncfs'
  | 'umask'
  | 'unshare'
  | 'wait4'
  | 'waitid'
  | 'write'
  | 'writev'

export type Argument = number | bigint | ProgramValue

export interface InstructionOptions {
  /** The address or variable that receives the result. */
  readonly to?: ProgramValue | number
  /**
   * The label to jump to if the result is negative. The default is the error handler, `fault`. The
   * value 'ignore' continues with the next instruction.
   */
  readonly onError?: Label | 'ignore'
  readonly onZero?: Label
  /** The description of this step in error messages. */
  readonly what?: string
}

export interface Program {
  readonly bytes: Buffer
  /**
   * Returns the description of the instruction at an address. The default description is the name
   * of the system call.
   */
  readonly stepAt: (address: number) => string
}

// The assembler sources contain copies of instructionsBase, dataBase, instructionBytes and the
// operation numbers, which must match the values here.
const codeBase = 0x400000
const instructionsBase = 0x501000
const dataBase = 0x1000_0000
const spaceBase = 0x2000_0000
const instructionBytes = 80
const instructionsOffset = 4_096
const elfHeaderBytes = 64
const segmentHeaderBytes = 56
const instructionsMax = 50_000
const dataBytesMax = 4 * 1024 * 1024

const subtractOperation = -1
const load4Operation = -2
const load8Operation = -3

interface Target {
  /** The e_machine value of the ELF header. */
  readonly machine: number
  readonly pageBytes: number
  readonly code: string
}

/** `code` is the interpreter in hexadecimal, assembled from syscall-program.x64.s and syscall-program.arm64.s. */
export const targets: Readonly<Record<Processor, Target>> = {
  x64: {
    machine: 62,
    pageBytes: 4_096,
    code:
      'bb00105000488b03488b7b08488b7310488b53184c8b53204c8b43284c8b4b304885c078440f05488b4b384885' +
      'c974034889014885c0780874214883c350ebc5488b4b404885c974f148891c25000000104889042508000010eb' +
      '09488b4b484885c974d64889cbeb9c48ffc0740a48ffc0740d488b07ebaf4889f84829f0eba7486307eba2',
  },
  arm64: {
    machine: 183,
    pageBytes: 65_536,
    code:
      '130082d2130aa0f2680240f9608640a9628e41a9649642a94802f8b7010000d4691e40f9490000b4200100f980' +
      '00f8b7000100b473420191f4ffff17692240f9a9ffffb40a00a2d2530100a903000014692640f909ffffb4f303' +
      '09aaebffff171f0500b1a00000541f0900b1a0000054000040f9ebffff17000001cbe9ffff17000080b9e7ffff17',
  },
}

/** The address of the 16 bytes that hold the failed instruction and its result. */
export const failureAddress = dataBase

/** Assembles a program, instruction by instruction. */
export class ProgramBuilder {
  readonly #numbers: ReadonlyMap<string, number>
  // Both buffers start small and grow, because every health check builds a program.
  #instructions: Buffer = Buffer.alloc(4 * 1024)
  #count = 0
  #data: Buffer = Buffer.alloc(1024)
  #dataLength = 16
  #spaceLength = 0
  readonly #jumps: { readonly at: number; readonly label: Label }[] = []
  readonly #steps: (string | undefined)[] = []
  readonly #texts = new Map<string, number>()
  readonly processor: Processor
  /** Whether the kernel has openat2 (Linux 5.6). */
  readonly canOpenInside: boolean
  /** The default jump target for instructions that fail. */
  readonly fault: Label = { index: undefined }

  constructor(processor: Processor = ownProcessor(), canOpenInside: boolean = hasOpenat2()) {
    this.processor = processor
    this.canOpenInside = canOpenInside
    this.#numbers = syscallNumbers(processor)
  }

  /** Allocates a variable with an initial value. */
  variable(value: number | bigint = 0): ProgramValue {
    return { address: this.words([value]) }
  }

  /** Stores consecutive 64-bit words and returns their address. */
  words(values: readonly (number | bigint)[]): number {
    const bytes = Buffer.alloc(values.length * 8)
    values.forEach((value, index) => {
      writeWord(bytes, index * 8, value)
    })
    return this.bytes(bytes)
  }

  /** Stores bytes in the data segment and returns their address. Throws `too-large`. */
  bytes(bytes: Uint8Array): number {
    const at = (this.#dataLength + 7) & ~7
    const end = at + bytes.length
    if (end > dataBytesMax) {
      const text = `the container's launcher would exceed ${dataBytesMax} bytes of data; shorten the arguments, environment variables or seccomp profile`
      throw new CodedError('too-large', text)
    }
    if (end > this.#data.length) this.#data = grown(this.#data, end)
    this.#data.set(bytes, at)
    this.#dataLength = end
    return dataBase + at
  }

  /**
   * Stores a NUL-terminated string and returns its address. Throws `invalid-argument` if the string
   * contains a NUL.
   */
  text(text: string): number {
    const known = this.#texts.get(text)
    if (known !== undefined) return known
    if (text.includes('\0')) {
      throw new CodedError('invalid-argument', `${JSON.stringify(text)}: has a zero byte`)
    }
    const address = this.bytes(Buffer.from(`${text}\0`))
    this.#texts.set(text, address)
    return address
  }

  /** Stores a null-terminated array of string pointers for execve, and returns its address. */
  texts(texts: readonly string[]): number {
    return this.words([...texts.map((text) => this.text(text)), 0])
  }

  /** Reserves zeroed memory that takes no space in the file, and returns its address. */
  space(bytes: number): number {
    const at = (this.#spaceLength + 15) & ~15
    this.#spaceLength = at + bytes
    return spaceBase + at
  }

  label(): Label {
    return { index: undefined }
  }

  /** Binds the label to the next instruction. */
  place(label: Label): void {
    assert(label.index === undefined, 'a label is placed once')
    label.index = this.#count
  }

  /** Emits a system call. */
  call(name: PlainCall, values: readonly Argument[], options: InstructionOptions = {}): void {
    this.#call(name, values, options)
  }

  callPath(name: PathCall, values: readonly Argument[], options: InstructionOptions = {}): void {
    this.#call(name, values, options)
  }

  #call(name: string, values: readonly Argument[], options: InstructionOptions): void {
    const number = this.#numbers.get(name)
    assert(number !== undefined, `${name} is a system call of ${this.processor}`)
    this.#add(number, values, { what: name, ...options })
  }

  /** Emits a subtraction, which also serves to compare, add and copy values. */
  subtract(one: Argument, other: Argument, options: InstructionOptions = {}): void {
    this.#add(subtractOperation, [one, other], { onError: 'ignore', ...options })
  }

  /** Emits a load of a signed 32-bit number. */
  load4(address: number, options: InstructionOptions = {}): void {
    this.#add(load4Operation, [address], { onError: 'ignore', ...options })
  }

  /** Emits a load of a 64-bit word. */
  load8(address: number, options: InstructionOptions = {}): void {
    this.#add(load8Operation, [address], { onError: 'ignore', ...options })
  }

  jump(label: Label): void {
    this.subtract(0, 0, { onZero: label })
  }

  /** Emits an instruction that always fails with the given errno. */
  fail(errno: number, what: string): void {
    this.subtract(0, errno, { onError: this.fault, what })
  }

  #add(what: number, values: readonly Argument[], options: InstructionOptions): void {
    // If an argument is a variable, an extra instruction copies its value into the call instruction
    // at run time. The copy instructions come first, so that a jump to the call's label executes
    // them too.
    const variables = values.map((value) => typeof value === 'object')
    const own = this.#count + variables.filter((isVariable) => isVariable).length
    values.forEach((value, index) => {
      if (typeof value !== 'object') return
      const at = this.#next()
      this.#write(at, 0, load8Operation)
      this.#write(at, 1, value.address)
      this.#write(at, 7, instructionsBase + own * instructionBytes + (index + 1) * 8)
    })
    const at = this.#next()
    assert(at === own, 'copies stand right before their instruction')
    this.#write(at, 0, what)
    values.forEach((value, index) => {
      if (typeof value !== 'object') this.#write(at, index + 1, value)
    })
    const { to, onError = this.fault, onZero } = options
    if (to !== undefined) this.#write(at, 7, typeof to === 'number' ? to : to.address)
    if (onError !== 'ignore') this.#jumps.push({ at: at * instructionBytes + 64, label: onError })
    if (onZero !== undefined) this.#jumps.push({ at: at * instructionBytes + 72, label: onZero })
    this.#steps[at] = options.what
  }

  #next(): number {
    const index = this.#count
    this.#count += 1
    if (this.#count > instructionsMax) {
      const text = `the container's launcher would exceed ${instructionsMax} steps; use fewer mounts and devices`
      throw new CodedError('too-large', text)
    }
    const end = this.#count * instructionBytes
    if (end > this.#instructions.length) this.#instructions = grown(this.#instructions, end)
    return index
  }

  #write(index: number, word: number, value: number | bigint): void {
    writeWord(this.#instructions, index * instructionBytes + word * 8, value)
  }

  /** Builds the executable. All labels that are jump targets must have been placed. */
  build(): Program {
    for (const { at, label } of this.#jumps) {
      assert(label.index !== undefined, 'each label is placed')
      writeWord(this.#instructions, at, instructionsBase + label.index * instructionBytes)
    }
    const { machine, pageBytes, code } = targets[this.processor]
    const instructionsLength = this.#count * instructionBytes
    const dataOffset = Math.ceil((instructionsOffset + instructionsLength) / pageBytes) * pageBytes
    const bytes = Buffer.alloc(dataOffset + this.#dataLength)
    const segments: readonly Segment[] = [
      { kind: 1, flags: 5, offset: 0, address: codeBase, length: instructionsOffset },
      {
        kind: 1,
        flags: 6,
        offset: instructionsOffset,
        address: instructionsBase,
        length: instructionsLength,
      },
      { kind: 1, flags: 6, offset: dataOffset, address: dataBase, length: this.#dataLength },
      { kind: 1, flags: 6, offset: 0, address: spaceBase, length: 0, room: this.#spaceLength + 16 },
      { kind: gnuStack, flags: 6, offset: 0, address: 0, length: 0 },
    ]
    const entry = elfHeaderBytes + segments.length * segmentHeaderBytes
    writeElfHeader(bytes, { machine, entry: codeBase + entry, segmentCount: segments.length })
    segments.forEach((segment, index) => {
      writeSegment(bytes, elfHeaderBytes + index * segmentHeaderBytes, segment, pageBytes)
    })
    bytes.write(code, entry, 'hex')
    this.#instructions.copy(bytes, instructionsOffset, 0, instructionsLength)
    this.#data.copy(bytes, dataOffset, 0, this.#dataLength)
    const steps = this.#steps
    return {
      bytes,
      stepAt: (address) =>
        steps[(address - instructionsBase) / instructionBytes] ?? `instruction at ${address}`,
    }
  }
}

const gnuStack = 0x6474_e551

interface Segment {
  readonly kind: number
  readonly flags: number
  readonly offset: number
  readonly address: number
  readonly length: number
  /** The segment's size in memory, if it is larger than in the file. */
  readonly room?: number
}

function writeElfHeader(
  bytes: Buffer,
  elf: { readonly machine: number; readonly entry: number; readonly segmentCount: number },
): void {
  // The ELF identification declares a 64-bit, little-endian file of version 1.
  bytes.write('7f454c46020101', 0, 'hex')
  bytes.writeUInt16LE(2, 16)
  bytes.writeUInt16LE(elf.machine, 18)
  bytes.writeUInt32LE(1, 20)
  writeWord(bytes, 24, elf.entry)
  writeWord(bytes, 32, elfHeaderBytes)
  bytes.writeUInt16LE(elfHeaderBytes, 52)
  bytes.writeUInt16LE(segmentHeaderBytes, 54)
  bytes.writeUInt16LE(elf.segmentCount, 56)
}

function writeSegment(bytes: Buffer, at: number, segment: Segment, pageBytes: number): void {
  const { kind, flags, offset, address, length, room = length } = segment
  bytes.writeUInt32LE(kind, at)
  bytes.writeUInt32LE(flags, at + 4)
  const words = [offset, address, address, length, room, kind === gnuStack ? 16 : pageBytes]
  words.forEach((word, index) => {
    writeWord(bytes, at + 8 + index * 8, word)
  })
}

/** Writes a 64-bit word. Values above 2^53 must be passed as a bigint. */
function writeWord(bytes: Buffer, at: number, value: number | bigint): void {
  if (typeof value === 'bigint') {
    bytes.writeBigUInt64LE(BigInt.asUintN(64, value), at)
    return
  }
  bytes.writeUInt32LE(value >>> 0, at)
  bytes.writeInt32LE(Math.floor(value / 0x1_0000_0000) | 0, at + 4)
}

function grown(bytes: Buffer, length: number): Buffer {
  const result = Buffer.alloc(Math.max(bytes.length * 2, length))
  bytes.copy(result)
  return result
}
