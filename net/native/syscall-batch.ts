// A syscall batch runs several C calls for less than the cost of one ordinary FFI call.
//
// node:ffi inspects every argument, so a call with five arguments takes 0.9 us, which is longer
// than OpenSSL needs to encrypt a packet. A batch instead stores the arguments in a table of
// doubles, and 65 bytes of machine code run the calls in that table:
//
//   call:  function | six arguments | result         a null function ends the table
//
// The machine code is called through twalk(3), which calls a given function for each node of a
// tree. The table is passed as the tree's only node. twalk has only two arguments and no result, so
// node:ffi can call it in 25 to 70 ns. The machine code needs executable memory, which V8 requires
// anyway.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { type FastName, fastAddresses, fastLibc, loadCode } from './ffi.ts'
import { Memory } from './memory.ts'

/** The maximum number of calls in one batch. */
const callsMax = 32
const tooMany = `a batch has at most ${callsMax} calls`
/**
 * The table of calls consists of 8-byte slots. It starts with a dummy tree node for twalk(3), whose
 * key and two child pointers are zero. The calls follow that node.
 */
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

/**
 * The batch of system calls of one thread. All code on the thread shares this batch, so code that
 * adds calls must run them before other code uses the batch.
 */
export class SyscallBatch {
  /** The addresses of the functions whose calls can be added to the batch. */
  readonly callees: Readonly<Record<FastName, number>> = fastAddresses()
  readonly #twalk = fastLibc().twalk
  readonly #memory = new Memory((slotsMax + 1) * 8)
  readonly #slots = new Float64Array(this.#memory.bytes.buffer)
  readonly #results = new Int32Array(this.#memory.bytes.buffer)
  readonly #table: bigint
  readonly #code: bigint
  /** The index of the first free slot in the table of queued calls. */
  #end = nodeSlots

  /**
   * Throws `unavailable` on an unsupported architecture, or if the system forbids executable
   * memory.
   */
  constructor() {
    const code = batchCode[process.arch]
    if (code === undefined) {
      throw new CodedError(
        'unavailable',
        `syscall batches are not supported on ${process.arch}: x64 or arm64 is required`,
      )
    }
    this.#table = this.#memory.address(0)
    this.#code = loadCode(Buffer.from(code, 'hex'))
  }

  /**
   * Adds a call to the batch. Each argument is a 32-bit integer, or an address that `Memory.locate`
   * has returned.
   */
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

  /** Adds one call and runs the batch. */
  call(callee: number, a = 0, b = 0, c = 0, d = 0, e = 0): number {
    this.add(callee, a, b, c, d, e)
    return this.run()
  }

  /**
   * Runs the calls in order and returns the result of the last one. If that call failed, errno()
   * gives the reason.
   */
  run(): number {
    const end = this.#end
    this.#slots[end] = 0
    this.#end = nodeSlots
    this.#twalk(this.#table, this.#code)
    return this.#results[2 * (end - 1)] ?? 0
  }
}

let own: SyscallBatch | undefined

/** Returns this thread's batch. Throws `unavailable`. */
export function syscallBatch(): SyscallBatch {
  own ??= new SyscallBatch()
  return own
}
