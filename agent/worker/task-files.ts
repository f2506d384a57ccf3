// Provides secrets and configs to containers as files. The files exist only in memory:
//
//   DIRECTORY                   a dedicated tmpfs that only root can access
//     TASK                      one directory for each task that has files
//       0  1  2                 one file for each reference, with its owner and mode
//
// The engine mounts each file read-only into the container. Like the containers, the tmpfs outlives
// the agent. A restarted agent keeps the directories of running tasks and removes the rest. If no
// tmpfs can be mounted, the task is rejected rather than writing its files to disk. Only the initial
// files of a project's writable paths are meant for the disk (initial-paths.ts).

import { chmod, chown, mkdir, readdir, rename, stat, writeFile } from 'node:fs/promises'
import { join, posix } from 'node:path'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { FileContent, FileId } from '../../core/dispatch/protocol.ts'
import { parseInitialTarget } from '../../core/object/initial-files.ts'
import { emptyTemplate } from '../../core/object/secret.ts'
import type { FileTarget } from '../../core/object/service.ts'
import type { Task } from '../../core/object/task.ts'
import { expandPayload, type TemplateHost } from '../../core/template/expand.ts'
import { allowExecutables } from '../../net/linux/mount.ts'
import { removeAll } from '../base/large-directories.ts'
import { eraseMemory, isMemory, mountMemory } from '../base/memory-directory.ts'
import type { NewEntry } from '../base/path-moves.ts'
import type { PlacedFile } from '../containers/container-config.ts'
import { type ContainerRoot, resolvConfPath, type TaskFiles } from '../containers/task-container.ts'
import { isAbsent } from '../storage/disk.ts'
import { createInitialPaths } from './initial-paths.ts'

export interface TaskFilesOptions {
  /** The mount point of the tmpfs. It must not be shared with another agent. */
  readonly directory: string
  /** Returns a secret or config, or undefined if this node has not received it. */
  readonly content: (id: FileId) => FileContent | undefined
  /** Returns the node information that is available to templates. */
  readonly node: () => TemplateHost
  readonly log: Log
}

export interface HostedTaskFiles extends TaskFiles {
  /** Removes all files and the tmpfs when the node leaves its cluster. */
  readonly erase: () => Promise<void>
}

/**
 * The directories in which secrets and configs appear in the container, unless their target is an
 * absolute path.
 */
const secretDirectory = '/run/secrets'
const configDirectory = '/'
/**
 * The name prefix of a directory that is still being written. No task ID starts with this prefix.
 */
const unfinished = '.'

interface WantedFile {
  readonly id: FileId
  readonly kind: 'secret' | 'config'
  readonly what: string
  /** The absolute path in the container. */
  readonly target: string
  readonly file: FileTarget
}

/**
 * Creates the store for task files in `directory`. The tmpfs is mounted when the first task needs
 * it.
 */
export function createTaskFiles(options: TaskFilesOptions): HostedTaskFiles {
  const { directory, log } = options
  /** Tasks whose files this process has written. Their containers may not exist yet. */
  const placed = new Set<TaskId>()

  function mount(): void {
    try {
      mountMemory(directory)
    } catch (cause) {
      const text = `secrets and configs are kept only in memory, but this node cannot mount a tmpfs for them: ${reasonOf(cause)}`
      throw new CodedError('failed-precondition', text, { cause })
    }
  }

  async function remove(id: TaskId): Promise<void> {
    placed.delete(id)
    await removeAll(join(directory, id))
  }

  return {
    place: async (task, { root = { uid: 0, gid: 0 }, resolvConf } = {}) => {
      await createInitialPaths(task, (path) => initialEntries(task, { path, root }, options))
      const wanted = wantedFiles(task).filter(({ file }) => !parseInitialTarget(file.name))
      const given = resolvConf === undefined ? [] : [resolverFile(resolvConf)]
      const all = [...wanted, ...given]
      if (all.length === 0) return []
      const own = join(directory, task.id)
      const files = all.map(({ target }, index) => ({ source: join(own, `${index}`), target }))
      placed.add(task.id)
      mount()
      // A bind mount inherits noexec from its source.
      if (wanted.some(({ file }) => (file.mode & 0o111) !== 0)) allowExecutables(directory)
      if (!(await exists(own))) {
        await write({ directory, root }, task.id, [...filledFiles(task, wanted, options), ...given])
      }
      return files satisfies readonly PlacedFile[]
    },
    remove,
    sweep: async (kept) => {
      const names = isMemory(directory) ? await readdir(directory) : []
      for (const name of names) {
        const id = name.replace(unfinished, '') as TaskId
        if (placed.has(id) || (kept.has(id) && !name.startsWith(unfinished))) continue
        log('info', 'task.files-removed', { task: id })
        await removeAll(join(directory, name))
      }
    },
    erase: async () => eraseMemory(directory),
  }
}

/** Returns the files that the task's spec references, in the order of the spec. */
function wantedFiles(task: Task): readonly WantedFile[] {
  const { secrets = [], configs = [] } = task.spec.container
  return [
    ...secrets.map(({ secretId: id, secretName, file }) => ({
      id,
      kind: 'secret' as const,
      what: `secret ${secretName}`,
      parent: secretDirectory,
      file,
    })),
    ...configs.map(({ configId: id, configName, file }) => ({
      id,
      kind: 'config' as const,
      what: `config ${configName}`,
      parent: configDirectory,
      file,
    })),
  ].flatMap(({ id, kind, what, parent, file }) => {
    if (file === undefined) return []
    const { name } = file
    const target = posix.isAbsolute(name) ? posix.normalize(name) : posix.join(parent, name)
    return [{ id, kind, what, target, file }]
  })
}

interface FilledFile extends Pick<WantedFile, 'what' | 'target' | 'file'> {
  readonly data: Uint8Array
}

function resolverFile(text: string): FilledFile {
  const file = { name: resolvConfPath, uid: '0', gid: '0', mode: 0o644 }
  return { what: resolvConfPath, target: resolvConfPath, file, data: Buffer.from(text) }
}

/**
 * Returns the files with their contents, and expands the templates in them. A template can refer to
 * the task's other files by their target names. It gets the unexpanded contents of those files.
 */
function filledFiles(
  task: Task,
  wanted: readonly WantedFile[],
  { content, node }: TaskFilesOptions,
): readonly FilledFile[] {
  const find =
    (kind: WantedFile['kind']) =>
    (target: string): Uint8Array | undefined => {
      const found = wanted.find((one) => one.kind === kind && one.file.name === target)
      const { data, isTemplate } = (found && content(found.id)) ?? {}
      const isEmpty = isTemplate === true && data && Buffer.from(emptyTemplate).equals(data)
      return isEmpty ? new Uint8Array() : data
    }
  const sources = { secret: find('secret'), config: find('config') }
  return wanted.map((one) => {
    const found = content(one.id)
    if (found === undefined) {
      throw new CodedError('not-found', `${one.what} has not been delivered to this node`)
    }
    if (found.isTemplate !== true) return { ...one, data: found.data }
    try {
      return { ...one, data: expandPayload(found.data, { task, node: node(), sources }) }
    } catch (error) {
      const why = reasonOf(error)
      throw new CodedError('invalid-argument', `failed to expand templated ${one.what}: ${why}`)
    }
  })
}

function initialEntries(
  task: Task,
  { path, root }: { readonly path: string; readonly root: ContainerRoot },
  options: TaskFilesOptions,
): readonly NewEntry[] {
  return filledFiles(task, wantedFiles(task), options).flatMap(({ what, file, data }) => {
    const target = parseInitialTarget(file.name)
    if (target?.root !== path) return []
    return {
      path: target.path,
      data: target.type === 'file' ? data : undefined,
      uid: root.uid + number(what, 'UID', file.uid),
      gid: root.gid + number(what, 'GID', file.gid),
      mode: file.mode,
    }
  })
}

/** Writes a task's files atomically, by filling a temporary directory and renaming it. */
async function write(
  { directory, root }: { readonly directory: string; readonly root: ContainerRoot },
  task: TaskId,
  files: readonly FilledFile[],
): Promise<void> {
  const aside = join(directory, `${unfinished}${task}`)
  try {
    await removeAll(aside)
    await mkdir(aside, { mode: 0o700 })
    for (const [index, { what, file, data }] of files.entries()) {
      const path = join(aside, `${index}`)
      await writeFile(path, data, { mode: 0o600, flag: 'wx' })
      const [uid, gid] = [number(what, 'UID', file.uid), number(what, 'GID', file.gid)]
      await chown(path, root.uid + uid, root.gid + gid)
      // Set the mode after the owner, because chown clears the setuid and setgid bits.
      await chmod(path, file.mode)
    }
    await rename(aside, join(directory, task))
  } catch (error) {
    await removeAll(aside)
    throw error
  }
}

function number(what: string, field: 'UID' | 'GID', text: string): number {
  if (/^\d{1,10}$/.test(text)) return Number(text)
  throw new CodedError('invalid-argument', `${what}: ${field} "${text}" is not a number`)
}

/**
 * Reports whether a path exists. Any error other than "not found" is thrown, because the path may
 * exist in that case.
 */
async function exists(path: string): Promise<boolean> {
  try {
    await stat(path)
    return true
  } catch (error) {
    if (isAbsent(error)) return false
    throw error
  }
}
