// Changes the executables of an installation. The installed path names a complete executable at
// every moment, so the agent starts after a power failure at any step:
//
//                              agent   agent.new   agent.old.new   agent.old
//   during the trial           old     new         -               older
//   1. link                    old     new         old             older
//   2. rename over the agent   new     -           old             older
//   3. rename over agent.old   new     -           -               old
//
// Step 2 decides the result. `tidyFiles` completes or undoes the other steps.

import { createReadStream } from 'node:fs'
import { chmod, chown, copyFile, link, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import type { AgentFile } from '../../../core/object/agent-file.ts'
import { hasSelinux } from '../../../net/linux/selinux.ts'
import { createSha256 } from '../../../net/secure/crypto.ts'
import { exists, statIfAny } from '../../base/async-files.ts'
import { runProgram } from '../../base/child.ts'
import { accessPath } from '../../base/path-process.ts'
import type { Disk } from '../../storage/disk.ts'
import type { ExecutablePaths } from './executable-paths.ts'

/**
 * Gives the new file the owner, mode and SELinux label of the installed file, and checks that the
 * file is intact and runs. Throws `failed-precondition` if the check fails.
 */
export async function prepareNewFile(
  { installedPath, newPath }: ExecutablePaths,
  { file, timeoutMs }: { readonly file: AgentFile; readonly timeoutMs: number },
): Promise<void> {
  const refuse = (problem: string): CodedError => new CodedError('failed-precondition', problem)
  if (!(await isCopyOf(newPath, file))) throw refuse(`${newPath} is missing or damaged`)
  const { uid, gid, mode } = await stat(installedPath)
  if (process.getuid?.() === 0) await chown(newPath, uid, gid)
  await chmod(newPath, mode & 0o777)
  // A new file gets the label of its directory, which may not let the init system start it.
  if (hasSelinux()) await accessPath('copyLabel', [newPath, installedPath])
  const { failure } = await runProgram([newPath, '--version'], { input: '', timeoutMs })
  if (failure === undefined) return
  // The kernel also reports a missing dynamic loader as a missing file.
  const problem =
    failure === 'is not installed' ? 'needs a C library that is not installed' : failure
  throw refuse(`the new executable does not run on this machine: "${newPath} --version" ${problem}`)
}

/** Performs steps 1 and 2. If this throws, the old executable is still installed. */
export async function installNewFile(disk: Disk, paths: ExecutablePaths): Promise<void> {
  const { installedPath, newPath, asidePath } = paths
  await disk.remove(asidePath)
  // Some file systems have no hard links.
  await link(installedPath, asidePath).catch(() => copyFile(installedPath, asidePath))
  // Syncing a directory's entries would not cover the new file's mode and label.
  for (const path of [asidePath, newPath, dirname(installedPath)]) await disk.syncDirectory(path)
  await disk.rename(newPath, installedPath)
}

/** Performs step 3 if the new file was installed, and otherwise removes the trial's files. */
export async function tidyFiles(
  disk: Disk,
  { installedPath, newPath, asidePath, oldPath }: ExecutablePaths,
  { isInstalled }: { readonly isInstalled: boolean },
): Promise<void> {
  const directory = dirname(installedPath)
  await disk.syncDirectory(directory)
  if (isInstalled && (await exists(asidePath))) await disk.rename(asidePath, oldPath)
  for (const path of [asidePath, newPath]) await disk.remove(path)
  await disk.syncDirectory(directory)
}

/** Reports whether step 2 has happened. */
export async function isNewFileInstalled(
  paths: ExecutablePaths,
  file: AgentFile,
): Promise<boolean> {
  return !(await exists(paths.newPath)) && (await isCopyOf(paths.installedPath, file))
}

async function isCopyOf(path: string, file: AgentFile): Promise<boolean> {
  if ((await statIfAny(path))?.size !== file.sizeBytes) return false
  const hash = createSha256()
  for await (const piece of createReadStream(path, { highWaterMark: 256 * 1024 }))
    hash.update(piece)
  return Buffer.from(hash.digest()).toString('hex') === file.sha256
}
