// Reads 64-bit little-endian ELF executables and edits them in place. The terms are those of
// elf(5).

export const segmentTypes = { load: 1, dynamic: 2, interpreter: 3, headers: 6 } as const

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

/** A part of the file. */
interface Range {
  readonly from: number
  readonly to: number
}

/** The positions of fields in the file's header, in a program header and in a section header. */
const fileFields = { phoff: 32, shoff: 40, phnum: 56, shnum: 60 } as const
const segmentFields = { offset: 8, vaddr: 16, paddr: 24, filesz: 32, memsz: 40 } as const
const sectionFields = { offset: 24, size: 32 } as const
const segmentHeaderBytes = 56
const sectionHeaderBytes = 64
const pageBytesMax = 64 * 1024

/**
 * Returns the file without a range of a read-only segment, and overwrites `elf`. The segment is split
 * in two, so no address changes.
 *
 * The program headers move to `spare`, an unused range of that segment before the cut. They must not
 * be behind the cut, because Linux before 5.18 assumes that they are as far from the first segment
 * in memory as in the file.
 */
export function cutOut(elf: Buffer, cut: Range, spare: Range): Buffer {
  const { segments } = new Image(elf)
  const loaded = segments.filter(({ type }) => type === segmentTypes.load)
  const [split, other] = segments.filter(
    ({ offset, size }) => offset < cut.to && offset + size > spare.from,
  )
  const base = (loaded[0]?.address ?? 0) - (loaded[0]?.offset ?? 0)
  const tableAt = Math.ceil(spare.from / 8) * 8
  const table = { from: tableAt, to: tableAt + (segments.length + 1) * segmentHeaderBytes }
  const isUnderstood =
    split?.type === segmentTypes.load &&
    other === undefined &&
    (split.flags & canWrite) === 0 &&
    split.address - split.offset === base &&
    isAscending(split.offset, table.from, table.to, spare.to, cut.from, cut.to) &&
    cut.to < split.offset + split.size &&
    [cut.from, cut.to].every((at) => at % pageBytesMax === 0)
  if (!isUnderstood) {
    throw new Error(
      `build: cannot cut the bytes ${cut.from} to ${cut.to} out of this Node, because its segments have an unknown layout; see net/native/README.md`,
    )
  }
  const moved = (at: number): number => (at >= cut.to ? at - (cut.to - cut.from) : at)
  const rowOf = ({ headerAt, offset }: Segment, range?: Range): Buffer => {
    const row = Buffer.from(elf.subarray(headerAt, headerAt + segmentHeaderBytes))
    writeWord(row, segmentFields.offset, moved(range?.from ?? offset))
    if (range === undefined) return row
    const { vaddr, paddr, filesz, memsz } = segmentFields
    for (const at of [vaddr, paddr]) writeWord(row, at, base + range.from)
    for (const at of [filesz, memsz]) writeWord(row, at, range.to - range.from)
    return row
  }
  const halves = [
    { from: split.offset, to: cut.from },
    { from: cut.to, to: split.offset + split.size },
  ]
  const rows = segments.flatMap((segment) => {
    if (segment === split) return halves.map((half) => rowOf(segment, half))
    return [rowOf(segment, segment.type === segmentTypes.headers ? table : undefined)]
  })
  Buffer.concat(rows).copy(elf, tableAt)
  writeWord(elf, fileFields.phoff, tableAt)
  elf.writeUInt16LE(rows.length, fileFields.phnum)
  moveSections(elf, cut, moved)
  return elf.copyWithin(cut.from, cut.to).subarray(0, moved(elf.length))
}

/** Only tools such as debuggers read the sections. The section with the cut ends there. */
function moveSections(elf: Buffer, cut: Range, moved: (at: number) => number): void {
  const tableAt = Number(elf.readBigUInt64LE(fileFields.shoff))
  for (let index = 0; index < elf.readUInt16LE(fileFields.shnum); index++) {
    const row = elf.subarray(tableAt + index * sectionHeaderBytes)
    const offset = Number(row.readBigUInt64LE(sectionFields.offset))
    const end = offset + Number(row.readBigUInt64LE(sectionFields.size))
    if (offset < cut.from && end > cut.from) writeWord(row, sectionFields.size, cut.from - offset)
    writeWord(row, sectionFields.offset, moved(offset))
  }
  writeWord(elf, fileFields.shoff, moved(tableAt))
}

function isAscending(...values: readonly number[]): boolean {
  return values.every((value, index) => value >= (values[index - 1] ?? value))
}

function writeWord(bytes: Buffer, at: number, value: number): void {
  bytes.writeBigUInt64LE(BigInt(value), at)
}
