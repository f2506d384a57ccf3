// Removes the Node binary's dependency on libatomic.so.1, which a minimal Debian installation does
// not have.
//
// The official Node calls one function of that library, in eight places and always for an 8-byte
// value. This file inserts a replacement function and removes the references to the library.
// Nothing else changes:
//
//   code segment      | .text .fini | 0 0 0 ... |     the function goes into the padding of the last page
//   .rela.plt         JUMP_SLOT __atomic_compare_exchange   ->   RELATIVE, address of the function
//   .gnu.version_r    libatomic.so.1: LIBATOMIC_1.0         ->   skipped
//   .dynamic          NEEDED libatomic.so.1                 ->   removed, later entries move up
//
// The terms are those of elf(5). The build fails if a Node binary uses any other symbol of the
// library.

import { Image, segmentTypes, tags } from './elf.ts'

const library = 'libatomic.so.1'
const known = '__atomic_compare_exchange'
const isCode = 1
const versionTags = { versym: 0x6ffffff0, verneed: 0x6ffffffe, count: 0x6fffffff }
const globalVersion = 1

interface Machine {
  /** R_X86_64_RELATIVE, R_AARCH64_RELATIVE. */
  readonly relative: number
  /** The function in hexadecimal, assembled from own-atomics.x64.s or own-atomics.arm64.s. */
  readonly code: string
}

export const machines: Readonly<Record<'x64' | 'arm64', Machine>> = {
  x64: {
    relative: 8,
    code: '4883ff0875174c8b01488b02f04c0fb1060f94c174034889020fb6c1c30f0b',
  },
  arm64: {
    relative: 1027,
    code:
      '1f2000f1c1010054630040f9440040f925fc5fc8bf0004eba100005423fc06c886ffff3520008052c0035fd6' +
      '5f3f03d5450000f900008052c0035fd6200020d4',
  },
}

/**
 * Edits the executable in place. Throws if the executable has an unexpected layout. The buffer must
 * be discarded after such an error.
 */
export function removeLibatomic(elf: Buffer, arch: keyof typeof machines): void {
  const image = new Image(elf)
  const position = image.dynamic.findIndex(
    (row) => row.tag === tags.needed && image.text(row.value) === library,
  )
  if (position < 0) return
  const versions = skipVersions(image)
  const address = appendCode(image, Buffer.from(machines[arch].code, 'hex'))
  const slots = redirect(image, { versions, address, relative: machines[arch].relative })
  if (slots === 0)
    throw new Error(`build: this Node binary depends on ${library} but uses none of its symbols`)
  const { offset } = image.dynamicSegment
  elf.copyWithin(offset + position * 16, offset + (position + 1) * 16, offset + image.dynamicSize)
}

/**
 * Removes the library from the list of required symbol versions, and returns the indexes of its
 * versions.
 */
function skipVersions(image: Image): ReadonlySet<number> {
  const { elf } = image
  const countAt = image.rowOf(versionTags.count)
  let before: number | undefined
  let at = image.offsetOf(image.valueOf(versionTags.verneed))
  for (;;) {
    const next = elf.readUInt32LE(at + 12)
    if (image.text(elf.readUInt32LE(at + 4)) === library) {
      if (before === undefined) {
        const firstAt = image.rowOf(versionTags.verneed) + 8
        elf.writeBigUInt64LE(elf.readBigUInt64LE(firstAt) + BigInt(next), firstAt)
      } else elf.writeUInt32LE(next === 0 ? 0 : at - before + next, before + 12)
      elf.writeBigUInt64LE(elf.readBigUInt64LE(countAt + 8) - 1n, countAt + 8)
      return versionsAt(elf, at)
    }
    if (next === 0)
      throw new Error(`build: this Node binary lists no symbol versions for ${library}`)
    before = at
    at += next
  }
}

function versionsAt(elf: Buffer, at: number): ReadonlySet<number> {
  const found = new Set<number>()
  let aux = at + elf.readUInt32LE(at + 8)
  for (let index = 0; index < elf.readUInt16LE(at + 2); index += 1) {
    found.add(elf.readUInt16LE(aux + 6))
    aux += elf.readUInt32LE(aux + 12)
  }
  return found
}

/** Appends the bytes to the code segment and returns their address. */
function appendCode(image: Image, code: Buffer): number {
  const { elf } = image
  const segment = image.segments.find(
    (row) => row.type === segmentTypes.load && (row.flags & isCode) !== 0,
  )
  if (segment === undefined) throw new Error('build: this Node has no code segment')
  const size = Math.ceil(segment.size / 16) * 16 + code.length
  const at = segment.offset + size - code.length
  const next = Math.min(...image.segments.map((row) => row.offset).filter((each) => each >= at))
  const room = elf.subarray(at, next)
  if (room.length < code.length || room.subarray(0, code.length).some((byte) => byte !== 0)) {
    throw new Error(
      `build: there is no space for ${code.length} bytes after the code segment of this Node binary`,
    )
  }
  code.copy(elf, at)
  elf.writeBigUInt64LE(BigInt(size), segment.headerAt + 32)
  elf.writeBigUInt64LE(BigInt(size), segment.headerAt + 40)
  return segment.address + size - code.length
}

/**
 * Redirects every relocation for a symbol with one of these versions to the given address. Returns
 * the number of changed relocations.
 */
function redirect(
  image: Image,
  plan: {
    readonly versions: ReadonlySet<number>
    readonly address: number
    readonly relative: number
  },
): number {
  const { elf } = image
  let slots = 0
  for (const [start, size] of [
    [tags.jmprel, tags.jmprelSize],
    [tags.rela, tags.relaSize],
  ] as const) {
    const first = image.offsetOf(image.valueOf(start))
    for (let at = first; at < first + image.valueOf(size); at += 24) {
      const symbol = elf.readUInt32LE(at + 12)
      const versionAt = image.offsetOf(image.valueOf(versionTags.versym)) + symbol * 2
      if (symbol === 0 || !plan.versions.has(elf.readUInt16LE(versionAt))) continue
      const symbolAt = image.offsetOf(image.valueOf(tags.symtab)) + symbol * 24
      const name = image.text(elf.readUInt32LE(symbolAt))
      if (name !== known)
        throw new Error(`build: this Node binary also needs ${name} from ${library}`)
      elf.writeUInt16LE(globalVersion, versionAt)
      elf.writeBigUInt64LE(BigInt(plan.relative), at + 8)
      elf.writeBigInt64LE(BigInt(plan.address), at + 16)
      slots += 1
    }
  }
  return slots
}
