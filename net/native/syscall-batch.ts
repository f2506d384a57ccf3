// The syscall batch: C calls in a row for the price of less than one.
//
// node:ffi looks at each argument, so a call of five takes 0.9 us: more than OpenSSL needs to seal a
// packet. Here arguments are plain numbers written into memory as they are (doubles), and the processor
// goes through them by 65 bytes of code, the same for all batches:
//
//   call:  function | six arguments | its result         a call without a function is the end
//
// The code is entered by twalk(3), which hands a tree's node to a function that it is given. Our
// table is the only node of such a tree. twalk has two arguments and no result, which node:ffi makes
// a call of 25 to 70 ns. (Memory with code in it: what V8 asks of the system, too.)

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { type FastName, fastAddresses, fastLibc, loadCode } from './ffi.ts'
import { Memory } from './memory.ts'

/** Calls of one batch. */
const callsMax = 32
const tooMany = `a batch has at most ${callsMax} calls`
/** Slots have 8 bytes. First the tree's node: its key and two children, zeros. Then the calls. */
const nodeSlots = 8
const callSlots = 8
const slotsMax = nodeSlots + callsMax * callSlots

/** The machine code in hexadecimal, assembled from syscall-batch.x64.s and syscall-batch.arm64.s. */
export const batchCode: Readonly<Record<string, string>> = {
  x64:
    '53488d5f40f2480f2c034885c07430f2480f2c7b08f2480f2c7310f2480f2c5318f2480f2c4b20f24c0f2c4328f24c' +
    '0f2c4b30ffd0488943384883c340ebc65bc3',
  arm64:
    'fd7bbea9fd030091f30b00f9130001916006406d0900789ec90100b4620e416d6416426d661a40fd2000789e410078' +
    '9e6200789e8300789ea400789ec500789e20013fd6601e00f973020191f1ffff17f30b40f9fd7bc2a8c0035fd6',
}

/** The calls of one thread. Nothing is left in it between two uses: who adds, runs. */
export class SyscallBatch {
  /** Where the functions are that can be added. */
  readonly callees: Readonly<Record<FastName, number>> = fastAddresses()
  readonly #twalk = fastLibc().twalk
  readonly #memory = new Memory((slotsMax + 1) * 8)
  readonly #slots = new Float64Array(this.#memory.bytes.buffer)
  readonly #results = new Int32Array(this.#memory.bytes.buffer)
  readonly #table: bigint
  readonly #code: bigint
  /** The slot behind the last call. */
  #end = nodeSlots

  /** Throws unavailable on a processor that we have no code for, or where none may be loaded. */
  constructor() {
    const code = batchCode[process.arch]
    if (code === undefined) {
      throw new CodedError(
        'unavailable',
        `no syscall batches on ${process.arch}: x64 or arm64 is needed`,
      )
    }
    this.#table = this.#memory.address(0)
    this.#code = loadCode(Buffer.from(code, 'hex'))
  }

  /** Adds a call. Arguments are integers of 32 bits, or addresses as `Memory.locate` gives them. */
  add(callee: number, a = 0, b = 0, c = 0, d = 0, e = 0, f = 0): void {
    const at = this.#end
    assert(at < slotsMax, tooMany)
    const slots = this.#slots
    slots[at] = callee
    slots[at + 1] = a
    slots[at + 2] = b
    slots[at + 3] = c
    slots[at + 4] = d
    slots[at + 5] = e
    slots[at + 6] = f
    this.#end = at + callSlots
  }

  /** Makes this one call. */
  call(callee: number, a = 0, b = 0, c = 0, d = 0, e = 0): number {
    this.add(callee, a, b, c, d, e)
    return this.run()
  }

  /** Makes the calls in their order. Returns the last one's result; errno() is its own, too. */
  run(): number {
    const end = this.#end
    this.#slots[end] = 0
    this.#end = nodeSlots
    this.#twalk(this.#table, this.#code)
    return this.#results[2 * (end - 1)] ?? 0
  }
}

let own: SyscallBatch | undefined

/** This thread's batch. Throws unavailable. */
export function syscallBatch(): SyscallBatch {
  own ??= new SyscallBatch()
  return own
}
