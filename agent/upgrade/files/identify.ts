// Identifies an executable of Skep without running it, and explains why any other file cannot be
// used for an upgrade.

import { constants } from 'node:fs'
import { type FileHandle, mkdtemp, open } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { resolve } from 'node:path'
import { crc32 } from 'node:zlib'
import { CodedError, shortReasonOf } from '../../../core/base/error.ts'
import { type AgentFile, agentFileBytesMax } from '../../../core/object/agent-file.ts'
import { removeAll } from '../../base/large-directories.ts'
import { indexFile } from './blocks.ts'
import { type Extent, readElf, readExtent } from './elf.ts'
import { checksumBytes, type FoundStamp, findStamp } from './stamp.ts'

/** An identified executable. The caller must close `handle`. */
export interface OpenAgentFile {
  readonly file: AgentFile
  readonly handle: FileHandle
  /** The hashes of the file's blocks. */
  readonly hashes: Buffer
}

/** The note that holds the agent's code and assets has about 3 MB. */
const noteBytesMax = 64 * 1024 * 1024
const debianMagic = '!<arch>\ndebian-binary'
const unpackMsMax = 10 * 60_000
const copyAgain = 'download or copy the file again'
const passExecutable = 'pass the "agent" executable or the .deb package of a Skep release'

/** The first bytes of compressed files, and the option with which tar unpacks them. */
const archives = [
  { magic: '\x28\xb5\x2f\xfd', option: '--zstd' },
  { magic: '\x1f\x8b', option: '--gzip' },
  { magic: '\xfd7zXZ', option: '--xz' },
] as const

/**
 * Opens an executable, or the executable in a Debian package. Throws `invalid-argument` with a
 * message that names the path, the problem and the remedy.
 */
export async function openAgentFile(path: string): Promise<OpenAgentFile> {
  let handle = await openRegular(path)
  try {
    if ((await startOf(handle)).startsWith(debianMagic)) {
      await handle.close()
      handle = await openPackaged(path)
    }
    return await identify(handle, path)
  } catch (error) {
    await handle.close()
    throw error
  }
}

/** Identifies an open executable. Errors call the file `name`. */
export async function identify(handle: FileHandle, name: string): Promise<OpenAgentFile> {
  const { size } = await handle.stat()
  if (size === 0) throw refusal(`${name} is empty; ${copyAgain}`)
  const elf = await readElf(handle, size)
  if (elf.type === 'other') throw notExecutable(name, await startOf(handle))
  if (elf.type === 'truncated') throw truncated(name, size, elf.expectedBytes)
  const { stamp, lengthBytes, checksum, checksumAt } = await stampIn(handle, elf.notes, name)
  if (size > agentFileBytesMax) {
    const limit = `the limit for an executable is ${agentFileBytesMax}`
    throw refusal(`${name} has ${size} bytes, but ${limit}; ${passExecutable}`)
  }
  if (size < lengthBytes) throw truncated(name, size, lengthBytes)
  let actual = 0
  const { sha256, sizeBytes, hashes } = await indexFile(handle, {
    onBlock: (block, offset) => {
      const add = (from: number, to: number): void => {
        const part = block.subarray(Math.max(0, from - offset), Math.max(0, to - offset))
        if (part.length > 0) actual = crc32(part, actual)
      }
      add(0, checksumAt)
      add(checksumAt + checksumBytes, lengthBytes)
    },
  })
  if (actual !== checksum) throw damaged(name)
  return { file: { ...stamp, platform: elf.platform, sha256, sizeBytes }, handle, hashes }
}

/** Finds the stamp in the ELF notes. The position of its checksum is relative to the file. */
async function stampIn(
  handle: FileHandle,
  notes: readonly Extent[],
  name: string,
): Promise<FoundStamp> {
  for (const note of notes.filter(({ sizeBytes }) => sizeBytes <= noteBytesMax)) {
    const bytes = await readExtent(handle, note)
    const found = findStamp(bytes)
    if (found === 'invalid') throw damaged(name)
    if (found !== 'missing') return { ...found, checksumAt: note.offset + found.checksumAt }
    // Every executable that has a stamp also contains this message.
    if (bytes.includes(copyAgain) && bytes.includes(passExecutable)) throw damaged(name)
    if (bytes.includes('NODE_SEA_BLOB') && bytes.includes('/run-daemon.ts')) {
      throw refusal(
        `${name} is an older release of Skep that cannot take part in an automatic upgrade; to install it manually, replace the executable on one node at a time and restart the agent there`,
      )
    }
  }
  throw refusal(`${name} is a program, but it is not Skep; ${passExecutable}`)
}

async function openRegular(path: string): Promise<FileHandle> {
  // Without O_NONBLOCK, opening a FIFO would wait for a writer.
  const handle = await open(path, constants.O_RDONLY | constants.O_NONBLOCK).catch((error) => {
    throw refusal(`cannot read ${path}: ${shortReasonOf(error)}`)
  })
  const stats = await handle.stat()
  if (stats.isFile()) return handle
  await handle.close()
  const kind = stats.isDirectory() ? 'a directory' : 'not a regular file'
  throw refusal(`${path} is ${kind}; ${passExecutable}`)
}

/** Unpacks a package with dpkg-deb, because Node cannot decompress xz. Nothing is installed. */
async function openPackaged(path: string): Promise<FileHandle> {
  const { runProgram } = await import('../../base/child.ts')
  const directory = await mkdtemp(`${tmpdir()}/skep-package-`)
  try {
    const how = { input: '', timeoutMs: unpackMsMax, isQuiet: true }
    const { failure } = await runProgram(['dpkg-deb', '--extract', resolve(path), directory], how)
    if (failure !== undefined) {
      throw refusal(
        `cannot unpack the Debian package ${path}, because dpkg-deb ${failure}; if the package is truncated or damaged, ${copyAgain}; otherwise extract the executable with "ar p ${path} data.tar.xz | tar -xJ ./usr/bin/agent", and pass usr/bin/agent`,
      )
    }
    return await openRegular(`${directory}/usr/bin/agent`).catch(() => {
      throw refusal(`${path} is a Debian package, but it is not Skep; ${passExecutable}`)
    })
  } finally {
    await removeAll(directory)
  }
}

async function startOf(handle: FileHandle): Promise<string> {
  return (await readExtent(handle, { offset: 0, sizeBytes: 32 })).toString('latin1')
}

function notExecutable(name: string, start: string): CodedError {
  const archive = archives.find(({ magic }) => start.startsWith(magic))
  if (archive !== undefined) {
    return refusal(
      `${name} is a compressed archive, not an executable of Skep; unpack it with "tar ${archive.option} -xf ${name}", and pass the executable; nodes that were installed from agent.tar.zst must be upgraded manually`,
    )
  }
  const kind = start.startsWith('#!') ? 'a script, not' : 'not'
  return refusal(`${name} is ${kind} an executable of Skep; ${passExecutable}`)
}

function truncated(name: string, sizeBytes: number, expectedBytes: number): CodedError {
  const sizes = `it has ${sizeBytes} bytes, but should have at least ${expectedBytes}`
  return refusal(`${name} is truncated: ${sizes}; ${copyAgain}`)
}

function damaged(name: string): CodedError {
  return refusal(`${name} is damaged: its content does not match its checksum; ${copyAgain}`)
}

function refusal(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}
