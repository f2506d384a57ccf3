// Reads 64-bit little-endian ELF executables and edits them in place. The terms are those of
// elf(5).

export const segmentTypes = { load: 1, dynamic: 2, interpreter: 3 } as const

export const tags = {
  needed: 1,
  jmprelSize: 2,
  strtab: 5,
  symtab: 6,
  rela: 7,
  relaSize: 8,
  debug: 21,
  jmprel: 23,
  runpath: 29,
} as const

export interface Segment {
  readonly headerAt: number
  readonly type: number
  readonly flags: number
  readonly offset: number
  readonly address: number
  /** The size of the segment in the file. */
  readonly size: number
}

export class Image {
  readonly elf: Buffer
  readonly segments: readonly Segment[]
  readonly dynamicSegment: Segment
  readonly dynamic: readonly { readonly tag: number; readonly value: number }[]

  constructor(elf: Buffer) {
    this.elf = elf
    const count = elf.readUInt16LE(56)
    const first = Number(elf.readBigUInt64LE(32))
    this.segments = Array.from({ length: count }, (_, index) => {
      const headerAt = first + index * elf.readUInt16LE(54)
      const word = (at: number): number => Number(elf.readBigUInt64LE(headerAt + at))
      const [type, flags] = [elf.readUInt32LE(headerAt), elf.readUInt32LE(headerAt + 4)]
      return { headerAt, type, flags, offset: word(8), address: word(16), size: word(32) }
    })
    const dynamic = this.segments.find((row) => row.type === segmentTypes.dynamic)
    if (dynamic === undefined) throw new Error('build: not a dynamic executable')
    this.dynamicSegment = dynamic
    this.dynamic = Array.from({ length: dynamic.size / 16 }, (_, index) => {
      const at = dynamic.offset + index * 16
      return {
        tag: Number(elf.readBigUInt64LE(at)),
        value: Number(elf.readBigUInt64LE(at + 8)),
      }
    })
  }

  get dynamicSize(): number {
    return this.dynamicSegment.size
  }

  /** Returns the file offset of the dynamic section's entry for the tag. */
  rowOf(tag: number): number {
    const index = this.dynamic.findIndex((row) => row.tag === tag)
    if (index < 0) throw new Error(`build: the dynamic section has no tag 0x${tag.toString(16)}`)
    return this.dynamicSegment.offset + index * 16
  }

  valueOf(tag: number): number {
    return Number(this.elf.readBigUInt64LE(this.rowOf(tag) + 8))
  }

  offsetOf(address: number): number {
    const segment = this.segments.find(
      (row) =>
        row.type === segmentTypes.load &&
        address >= row.address &&
        address < row.address + row.size,
    )
    if (segment === undefined) throw new Error(`build: address ${address} is not in any segment`)
    return address - segment.address + segment.offset
  }

  /** The shared libraries that the executable needs, in order. */
  get needed(): readonly string[] {
    return this.dynamic.filter((row) => row.tag === tags.needed).map((row) => this.text(row.value))
  }

  /** Returns the string at an index of the string table. */
  text(index: number): string {
    const at = this.offsetOf(this.valueOf(tags.strtab)) + index
    return this.elf.toString('latin1', at, this.elf.indexOf(0, at))
  }
}

const canWrite = 2
/** The value of e_machine for arm64. */
const arm64 = 183

/**
 * Returns the read-only segments that would start on the last page of a writable segment on a
 * system with a large page size. The kernel would map such a segment over the writable page, and
 * the first write to the end of .bss would crash the program.
 */
export function hiddenWrites({ elf, segments }: Image): readonly Segment[] {
  const pageBytes = (elf.readUInt16LE(18) === arm64 ? 64 : 4) * 1024
  const loaded = segments.filter(({ type }) => type === segmentTypes.load)
  const pageOf = (address: number): number => Math.floor(address / pageBytes)
  return loaded.filter(
    (one) =>
      (one.flags & canWrite) === 0 &&
      loaded.some(
        ({ flags, address, size }) =>
          (flags & canWrite) !== 0 &&
          address < one.address &&
          pageOf(address + size - 1) === pageOf(one.address),
      ),
  )
}

/**
 * Makes the segments found by hiddenWrites writable. In the file, each of them directly follows the
 * writable segment, so the shared page has the same content in both mappings.
 */
export function keepWrites(elf: Buffer): void {
  for (const { headerAt, flags } of hiddenWrites(new Image(elf))) {
    elf.writeUInt32LE(flags | canWrite, headerAt + 4)
  }
}
