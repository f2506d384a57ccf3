// Executables of 64 bits, little-endian, read and edited in place: where their parts lie in the file.
// Words as in elf(5).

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
  /** In the file. */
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

  /** Where the row of the tag lies in the file. */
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
    if (segment === undefined) throw new Error(`build: address ${address} is in no segment`)
    return address - segment.address + segment.offset
  }

  /** The libraries that it wants to be there, in order. */
  get needed(): readonly string[] {
    return this.dynamic.filter((row) => row.tag === tags.needed).map((row) => this.text(row.value))
  }

  /** A name in the table of names. */
  text(index: number): string {
    const at = this.offsetOf(this.valueOf(tags.strtab)) + index
    return this.elf.toString('latin1', at, this.elf.indexOf(0, at))
  }
}

const canWrite = 2
/** Of e_machine. */
const arm64 = 183

/**
 * Read-only segments that begin on the last page of a writable one, where pages are large. The kernel would map them
 * over it, and the first write to the end of .bss would end the program.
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

/** Makes such segments writable, too: in the file they go on where the other ends, so the page is the same. */
export function keepWrites(elf: Buffer): void {
  for (const { headerAt, flags } of hiddenWrites(new Image(elf))) {
    elf.writeUInt32LE(flags | canWrite, headerAt + 4)
  }
}
