// What the image store knows, on disk and in memory. Power may go at any moment:
//
//   layers/17/fs        an unpacked layer; the folder counts only once the index names it
//   configs/HEX         an image's configuration, under its own digest
//   index, index.copy   images with their names, layers with their folders; replaced as a whole
//   holders/HEX.WHO     an empty file: WHO (a container) needs the image; put right at each start
//   incoming/           archives on their way in, and what is being fetched
//   reserve             room for the index on a disk that is full, so that images can go
//   partial/HEX         a blob as far as it has come: fetching goes on there, also after a restart
//
// The index is written last and read first. What it does not name is rubbish, and is cleared away
// at the start; but where the index cannot be read, what its copy does not name goes to layers.damaged/.
// An image whose parts cannot be read keeps its names and its other parts, until it is brought again or
// somebody removes it.

import { rmSync } from 'node:fs'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { type JsonRecord, list, number, record, text } from '../../../core/base/loose-json.ts'
import { sha256 } from '../../../net/secure/crypto.ts'
import { writeVolatile } from '../../base/volatile-file.ts'
import { type Damages, faultOf } from '../../storage/damage.ts'
import type { Disk } from '../../storage/disk.ts'
import {
  encodeState,
  LatestFile,
  loadState,
  readWhole,
  replaceFile,
  type StateFile,
} from '../../storage/files.ts'
import { type ImageDocument, parseImageDocument } from './image-config.ts'

export interface LayerRow {
  readonly diffId: string
  /** The short name of the layer's directory under layers/, because all names must fit in one page. The key is stored on disk. */
  readonly folder: string
  readonly sizeBytes: number
  /** Of the archive that it came in, not compressed. */
  readonly archiveBytes: number
  usedAtMs: number
}

export interface ImageRow {
  readonly id: string
  readonly document: ImageDocument
  /** "nginx:1.27", "nginx@sha256:..." */
  references: readonly string[]
  /** A person brought it: it goes only when a person says so. */
  isKept: boolean
  /** A service names it, as far as managers have said: it does not go by itself either. */
  isNamed: boolean
  /** A push brought it, and no service has named it since. */
  isPushed?: boolean
  usedAtMs: number
}

/** An image whose parts cannot be read, as the index has it. */
interface LostRow {
  readonly row: JsonRecord
  references: readonly string[]
  /** Undefined: only its configuration knows. */
  readonly diffIds: readonly string[] | undefined
}

export interface ImageIndexOptions {
  readonly disk: Disk
  readonly directory: string
  readonly damages: Damages
  /** Room for it that is kept. Default: for some thousand layers, and the copy. */
  readonly reserveBytes?: number
}

const usualReserveBytes = 2 * 1024 * 1024
/** Of layers, and of those on their way in. */
const directoryPattern = /^(new-)?\d+$/

export class ImageIndex {
  readonly images = new Map<string, ImageRow>()
  readonly layers = new Map<string, LayerRow>()
  readonly #holders = new Map<string, Set<string>>()
  readonly #lost = new Map<string, LostRow>()
  readonly #disk: Disk
  readonly #directory: string
  readonly #damages: Damages
  readonly #reserveBytes: number
  /** It follows the index, and nobody waits for it. */
  readonly #copy: LatestFile
  #lastDirectory = 0
  #saving: Promise<void> = Promise.resolve()

  private constructor(options: ImageIndexOptions) {
    const { disk, directory, damages, reserveBytes = usualReserveBytes } = options
    this.#reserveBytes = reserveBytes
    this.#copy = new LatestFile(disk, `${directory}/index.copy`)
    this.#disk = disk
    this.#directory = directory
    this.#damages = damages
  }

  /** Reads the index. Images whose parts cannot be read are named, and not there for anybody. */
  static async open(options: ImageIndexOptions): Promise<ImageIndex> {
    const { disk, directory } = options
    const index = new ImageIndex(options)
    for (const part of ['layers', 'configs', 'holders', 'partial']) {
      await disk.makeDirectory(`${directory}/${part}`)
    }
    await disk.syncDirectory(directory)
    const { saved, isWhole } = await index.#read()
    const names = await index.#directoriesThere()
    const directories = new Set(
      names ?? list(saved['layers']).map((row) => text(record(row)['folder'])),
    )
    for (const row of list(saved['layers']).map(record)) {
      if (!directories.has(text(row['folder']))) continue
      index.layers.set(text(row['diffId']), {
        diffId: text(row['diffId']),
        folder: text(row['folder']),
        sizeBytes: number(row['sizeBytes']),
        archiveBytes: number(row['archiveBytes']),
        usedAtMs: number(row['usedAtMs']),
      })
    }
    for (const row of list(saved['images']).map(record)) await index.#openImage(row)
    for (const name of directories)
      index.#lastDirectory = Math.max(index.#lastDirectory, Number(name) || 0)
    // Whoever holds an image says so again at each start.
    for (const name of await disk.list(`${directory}/holders`).catch(() => [])) {
      const dot = name.indexOf('.')
      index.#holdersOf(`sha256:${name.slice(0, dot)}`).add(name.slice(dot + 1))
    }
    if (!isWhole) await index.#setStrangersAside()
    await index.#keepReserve()
    return index
  }

  /** What it says; not whole where that may be less than there is. */
  async #read(): Promise<{ readonly saved: JsonRecord; readonly isWhole: boolean }> {
    const path = `${this.#directory}/index`
    const remedy = 'its copy is used; an image that this does not name is to be brought again'
    let index: StateFile | undefined
    try {
      index = await loadState(this.#disk, path)
    } catch (error) {
      // Where it cannot be set aside, nothing can be written either.
      await this.#damages.setAside({ path, reason: faultOf(error), remedy }).catch(() => undefined)
    }
    if (index?.type === 'value') return { saved: record(index.value), isWhole: true }
    const copy = await loadState(this.#disk, `${path}.copy`).catch(() => undefined)
    // The copy comes second: without one there never was an index.
    const isNew = index !== undefined && copy?.type === 'absent'
    if (index !== undefined && !isNew) {
      this.#damages.report({ path, reason: 'it is gone', remedy })
    }
    return { saved: record(copy?.type === 'value' ? copy.value : undefined), isWhole: isNew }
  }

  /** Undefined where nobody can say: then all are there that should be. */
  async #directoriesThere(): Promise<readonly string[] | undefined> {
    const path = `${this.#directory}/layers`
    try {
      return (await this.#disk.list(path)).filter((name) => directoryPattern.test(name))
    } catch (error) {
      const remedy = 'containers of these images may not start until it can be read'
      this.#damages.report({ path, reason: reasonOf(error), remedy })
      return undefined
    }
  }

  async #setStrangersAside(): Promise<void> {
    const directory = `${this.#directory}/layers`
    const remedy = 'remove it when all images are there that you need'
    for (const name of await this.rubbish()) {
      const damage = { path: `${directory}/${name}`, reason: 'no index names this layer', remedy }
      await this.#damages.setAside(damage, `${directory}.damaged`).catch(() => undefined)
    }
  }

  async #openImage(row: JsonRecord): Promise<void> {
    const id = text(row['id'])
    const references = list(row['references']).map(text)
    let diffIds = Array.isArray(row['diffIds']) ? row['diffIds'].map(text) : undefined
    try {
      const document = parseImageDocument(Buffer.from(await this.source(id)).toString('utf8'))
      const missing = document.diffIds.find((diffId) => !this.layers.has(diffId))
      diffIds = [...document.diffIds]
      if (missing !== undefined) throw new Error(`its layer ${missing} is gone`)
      const { isKept, isNamed, isPushed, usedAtMs } = row
      const rest = {
        isKept: isKept === true,
        isNamed: isNamed === true,
        ...(typeof isPushed === 'boolean' ? { isPushed } : {}),
        usedAtMs: number(usedAtMs),
      }
      this.images.set(id, { id, document, references, ...rest })
    } catch (error) {
      this.#lost.set(id, { row, references, diffIds })
      const name = references[0] ?? id
      const remedy = `load or pull ${name} again, or give it up: agent image rm ${name}`
      this.#damages.report({ path: `image ${name}`, reason: reasonOf(error), remedy })
    }
  }

  /** An image's configuration, byte for byte. Throws damaged-data. */
  async source(id: string): Promise<Uint8Array> {
    const bytes = await readWhole(this.#disk, this.#documentPath(id))
    if (bytes !== undefined && digestOf(bytes) === id) return bytes
    const why = bytes === undefined ? 'is gone' : 'was changed'
    throw new CodedError('damaged-data', `the configuration of ${id} ${why}: load it again`)
  }

  /** Names in layers/ that nothing refers to: left by a crash, or by a removal that it cut short. */
  async rubbish(): Promise<readonly string[]> {
    const known = new Set([...this.layers.values()].map((layer) => layer.folder))
    return ((await this.#directoriesThere()) ?? []).filter((name) => !known.has(name))
  }

  /** A name for a layer's folder that was never used. */
  nextDirectory(): string {
    this.#lastDirectory += 1
    return String(this.#lastDirectory)
  }

  /** Adds an image, or its new names. On the disk when it resolves. */
  async add(row: ImageRow, source: Uint8Array): Promise<void> {
    await this.#inTurn(async () => {
      if (!this.images.has(row.id)) {
        await replaceFile(this.#disk, this.#documentPath(row.id), source)
      }
      const lost = this.#lost.get(row.id)
      this.#lost.delete(row.id)
      row.references = [...new Set([...row.references, ...(lost?.references ?? [])])]
      row.isKept ||= lost?.row['isKept'] === true
      this.images.set(row.id, row)
      await this.#write()
      await this.#keepReserve()
    })
  }

  /** What is in memory now is on the disk when it resolves. */
  async save(): Promise<void> {
    await this.#inTurn(() => this.#write())
  }

  /** The same after something was taken out: there is room for it on a disk that is full, too. */
  async saveLess(): Promise<void> {
    await this.#inTurn(async () => {
      try {
        await this.#write()
      } catch (error) {
        if (!hasCode(error, 'disk-full')) throw error
        await this.#disk.remove(`${this.#directory}/reserve`)
        await this.#write()
      }
    })
  }

  /** Where there is room for it now. */
  async #keepReserve(): Promise<void> {
    const path = `${this.#directory}/reserve`
    try {
      if ((await this.#disk.list(this.#directory)).includes('reserve')) return
      const file = await this.#disk.open(path, 'create')
      await file.write(0, new Uint8Array(this.#reserveBytes)).finally(() => file.close())
    } catch {
      await this.#disk.remove(path)
    }
  }

  /** One change of the files after the other. */
  async #inTurn(change: () => Promise<void>): Promise<void> {
    const saving = this.#saving.catch(() => undefined).then(change)
    this.#saving = saving
    await saving
  }

  async #write(): Promise<void> {
    const images = [...this.images.values()].map(({ document, ...row }) => ({
      ...row,
      diffIds: document.diffIds,
    }))
    const lost = [...this.#lost.values()].map(({ row, references }) => ({ ...row, references }))
    const value = { layers: [...this.layers.values()], images: [...images, ...lost] }
    const path = `${this.#directory}/index`
    const bytes = encodeState({ value })
    await replaceFile(this.#disk, path, bytes)
    // What an older copy does not name is not taken for rubbish: it may fail.
    void this.#copy.put(bytes)
  }

  /** A name belongs to one image: the others lose it. */
  takeNames(names: readonly string[]): void {
    for (const row of [...this.images.values(), ...this.#lost.values()]) {
      row.references = row.references.filter((name) => !names.includes(name))
    }
  }

  /** Forgets an image that cannot be read, by any of these names; returns its id if there was one. */
  async removeLost(names: readonly string[]): Promise<string | undefined> {
    const found = [...this.#lost].find(([id, { references }]) =>
      [id, id.slice(7), ...references].some((each) => names.includes(each)),
    )
    if (found === undefined) return undefined
    this.#lost.delete(found[0])
    await this.saveLess()
    return found[0]
  }

  /** Takes an image out. Its layers stay until somebody asks which of them are needed. */
  async remove(id: string): Promise<void> {
    this.images.delete(id)
    await this.saveLess()
    await this.#disk.remove(this.#documentPath(id))
  }

  /** The layers that no image needs. */
  unusedLayers(): readonly LayerRow[] {
    const lost = [...this.#lost.values()].map(({ diffIds }) => diffIds)
    // Any may be one of an image that cannot be read.
    if (lost.includes(undefined)) return []
    const known = [...this.images.values()].flatMap(({ document }) => document.diffIds)
    const used = new Set([...known, ...lost.flatMap((diffIds) => diffIds ?? [])])
    return [...this.layers.values()].filter((layer) => !used.has(layer.diffId))
  }

  /** Layers of an image that is here, the lowest first. */
  layersOf({ document }: ImageRow): readonly LayerRow[] {
    return document.diffIds.flatMap((diffId) => this.layers.get(diffId) ?? [])
  }

  hold(id: string, holder: string): void {
    if (!this.images.has(id)) throw new CodedError('not-found', `No such image: ${id}`)
    if (this.#holdersOf(id).has(holder)) return
    writeVolatile(this.#holderPath(id, holder), '')
    this.#holdersOf(id).add(holder)
  }

  /** All holders, with the image that each needs; undefined: nobody knows which. */
  settleHolders(all: ReadonlyMap<string, string | undefined>): void {
    for (const id of this.#holders.keys()) {
      for (const holder of this.holders(id)) {
        const isRight = all.has(holder) && (all.get(holder) ?? id) === id
        if (!isRight) this.release(id, holder)
      }
    }
    for (const [holder, id] of all) {
      if (id === undefined || !this.images.has(id)) continue
      try {
        this.hold(id, holder)
      } catch {
        // A full disk keeps no agent from starting, and the next start settles it again.
        this.#holdersOf(id).add(holder)
      }
    }
  }

  release(id: string, holder: string): void {
    rmSync(this.#holderPath(id, holder), { force: true })
    this.#holdersOf(id).delete(holder)
  }

  holders(id: string): readonly string[] {
    return [...(this.#holders.get(id) ?? [])]
  }

  #holdersOf(id: string): Set<string> {
    const holders = this.#holders.get(id) ?? new Set()
    this.#holders.set(id, holders)
    return holders
  }

  #holderPath(id: string, holder: string): string {
    if (!/^[\w-][\w.-]{0,127}$/.test(holder)) {
      throw new CodedError('invalid-argument', `${JSON.stringify(holder)} cannot hold an image`)
    }
    return `${this.#directory}/holders/${hexOf(id)}.${holder}`
  }

  #documentPath(id: string): string {
    return `${this.#directory}/configs/${hexOf(id)}`
  }
}

/** "sha256:" and the digest of the bytes. */
export function digestOf(bytes: Uint8Array): string {
  return `sha256:${Buffer.from(sha256(bytes)).toString('hex')}`
}

function hexOf(id: string): string {
  if (!/^sha256:[a-f0-9]{64}$/.test(id)) throw new CodedError('not-found', `No such image: ${id}`)
  return id.slice(7)
}
