// Reads the CDI specifications of this machine. A file is parsed again only after it has changed.

import { readdir, readFile, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { startWorker } from '../../../net/base/assets.ts'
import { exists } from '../../base/async-files.ts'
import { type CdiEdits, type CdiSpecification, parseSpecification } from './specification.ts'

export interface CdiCatalog {
  /** The devices by their fully qualified names. */
  readonly devices: ReadonlyMap<string, CdiDevice>
  readonly problems: readonly { readonly file: string; readonly reason: string }[]
}

export interface CdiDevice {
  readonly file: string
  /** The edits that all devices of the file share. */
  readonly shared: CdiEdits
  readonly own: CdiEdits
}

/** A device in a later directory replaces a device with the same name in an earlier directory. */
export const usualDirectories = ['/etc/cdi', '/var/run/cdi']

/** The specification of a machine with eight NVIDIA GPUs has less than 100 kB. */
const fileBytesMax = 4 * 1024 * 1024

const parsed = new Map<
  string,
  { readonly stamp: string; readonly read: Promise<CdiSpecification> }
>()

/** Reads the directories. A file that cannot be used is listed as a problem and has no devices. */
export async function readCatalog(directories: readonly string[]): Promise<CdiCatalog> {
  const devices = new Map<string, CdiDevice>()
  const problems: { file: string; reason: string }[] = []
  const seen = new Set<string>()
  for (const directory of directories) {
    if (!(await exists(directory))) continue
    const fileOf = new Map<string, string>()
    for (const file of await filesIn(directory, problems)) {
      seen.add(file)
      try {
        const specification = await readSpecification(file)
        for (const [name, own] of specification.devices) {
          const other = fileOf.get(name)
          fileOf.set(name, file)
          // As in the reference implementation, neither of two conflicting definitions is used.
          if (other === undefined) devices.set(name, { file, shared: specification.edits, own })
          else if (devices.delete(name) && problems.at(-1)?.file !== file) {
            problems.push({ file, reason: `${other} also defines the device ${name}` })
          }
        }
      } catch (error) {
        problems.push({ file, reason: reasonOf(error).split('\n')[0]?.replace(/:$/, '') ?? '' })
      }
    }
  }
  for (const file of parsed.keys()) if (!seen.has(file)) parsed.delete(file)
  return { devices, problems }
}

async function filesIn(
  directory: string,
  problems: { file: string; reason: string }[],
): Promise<string[]> {
  try {
    const names = (await readdir(directory)).filter((name) => /\.(json|yaml)$/.test(name))
    return names.sort().map((name) => join(directory, name))
  } catch (error) {
    problems.push({ file: directory, reason: reasonOf(error) })
    return []
  }
}

async function readSpecification(file: string): Promise<CdiSpecification> {
  const found = await stat(file)
  if (!found.isFile() || found.size > fileBytesMax) {
    const text = `it must be a regular file of at most ${fileBytesMax} bytes`
    throw new CodedError('invalid-argument', text)
  }
  const stamp = `${found.ino} ${found.size} ${found.ctimeMs}`
  const known = parsed.get(file)
  if (known?.stamp === stamp) return known.read
  const read = parseDocument(file, await readFile(file, 'utf8')).then(parseSpecification)
  parsed.set(file, { stamp, read })
  // If the parser's thread has failed, for example for lack of memory, the file may well be valid.
  read.catch((error: unknown) => codeOf(error).startsWith('ERR_WORKER') && parsed.delete(file))
  return read
}

async function parseDocument(file: string, text: string): Promise<unknown> {
  if (file.endsWith('.json')) return JSON.parse(text)
  return await new Promise((resolve, reject) => {
    const worker = startWorker('agent/containers/cdi/yaml.worker.ts', { workerData: text })
    worker.once('message', resolve)
    worker.once('error', reject)
    worker.once('exit', () => reject(new CodedError('internal', 'the YAML parser has stopped')))
  })
}
