// Reads the headers of an executable of any architecture. The terms are those of elf(5).

import type { FileHandle } from 'node:fs/promises'

export type Elf =
  | { readonly type: 'other' }
  | { readonly type: 'truncated'; readonly expectedBytes: number }
  | { readonly type: 'elf'; readonly platform: string; readonly notes: readonly Extent[] }

export interface Extent {
  readonly offset: number
  readonly sizeBytes: number
}

const magic = Buffer.from('\x7fELF\x02\x01', 'latin1')
const headerBytes = 64
const segmentBytes = 56
const segmentTypes = { interpreter: 3, note: 4 } as const
const machines: Readonly<Record<number, string>> = { 62: 'amd64', 183: 'arm64' }
const loaderBytesMax = 256

/** Reads a few hundred bytes of a file. Only 64-bit little-endian files count as `elf`. */
export async function readElf(file: FileHandle, fileBytes: number): Promise<Elf> {
  const header = await readExtent(file, { offset: 0, sizeBytes: headerBytes })
  const start = header.subarray(0, magic.length)
  if (!start.equals(magic.subarray(0, start.length))) return { type: 'other' }
  if (header.length < headerBytes) return { type: 'truncated', expectedBytes: headerBytes }
  const table = { offset: word(header, 32), sizeBytes: header.readUInt16LE(56) * segmentBytes }
  const sectionsEnd = word(header, 40) + header.readUInt16LE(58) * header.readUInt16LE(60)
  const tablesEnd = Math.max(table.offset + table.sizeBytes, sectionsEnd)
  if (tablesEnd > fileBytes) return { type: 'truncated', expectedBytes: tablesEnd }
  const rows = await readExtent(file, table)
  const segments = Array.from({ length: rows.length / segmentBytes }, (_, index) => {
    const row = rows.subarray(index * segmentBytes)
    return { type: row.readUInt32LE(0), offset: word(row, 8), sizeBytes: word(row, 32) }
  })
  const end = Math.max(0, ...segments.map(({ offset, sizeBytes }) => offset + sizeBytes))
  if (end > fileBytes) return { type: 'truncated', expectedBytes: end }
  const interpreter = segments.find(
    ({ type, sizeBytes }) => type === segmentTypes.interpreter && sizeBytes < loaderBytesMax,
  )
  const loader = interpreter && (await readExtent(file, interpreter)).toString('latin1')
  const machine = header.readUInt16LE(18)
  return {
    type: 'elf',
    platform: `${machines[machine] ?? `machine${machine}`}${loaderSuffix(loader ?? '')}`,
    notes: segments.filter(({ type }) => type === segmentTypes.note),
  }
}

/** Reads a part of a file. The result is shorter if the file ends first. */
export async function readExtent(file: FileHandle, { offset, sizeBytes }: Extent): Promise<Buffer> {
  const bytes = Buffer.alloc(sizeBytes)
  return bytes.subarray(0, (await file.read(bytes, 0, sizeBytes, offset)).bytesRead)
}

/** An executable runs only on machines that have its loader, so the loader is part of the platform. */
function loaderSuffix(loader: string): string {
  if (loader.startsWith('/opt/skep/')) return '-archive'
  return loader.includes('ld-musl') ? '-musl' : ''
}

function word(bytes: Buffer, at: number): number {
  return Number(bytes.readBigUInt64LE(at))
}
