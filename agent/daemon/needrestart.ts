// Exempts the agent's service from needrestart, which restarts services after apt has run, and on
// Ubuntu does so without asking. Such a restart locks a manager that has autolock. The file is
// written even if needrestart is not installed, because it may be installed later.

import { mkdir, rename, rm, rmdir, writeFile } from 'node:fs/promises'
import { dirname } from 'node:path'
import { exists } from '../base/async-files.ts'

export const needrestartPath = '/etc/needrestart/conf.d/skep.conf'
const newPath = `${needrestartPath}.new`

/** This is Perl. Before version 3.9, needrestart takes every program in memory for a deleted file. */
export const needrestartText = `# Skep's agent is not restarted automatically, because that would lock a manager with autolock.
# Run "agent restart" to load updated libraries. The agent restores this file if it is missing.
$nrconf{override_rc}->{qr(^skep(\\.service)?$)} = 0;
# The parents of containers run from memory, and use no libraries.
push @{$nrconf{blacklist}}, qr(^/memfd:skep);
`

/** Writes the file unless it exists, so that the user's changes stay. Throws if it cannot be written. */
export async function exemptFromRestarts(): Promise<void> {
  if (await exists(needrestartPath)) return
  await mkdir(dirname(needrestartPath), { recursive: true, mode: 0o755 })
  // needrestart would fail on a partial file.
  await writeFile(newPath, needrestartText, { mode: 0o644, flush: true })
  await rename(newPath, needrestartPath)
}

/** Removes the file, and its directories unless they contain other files. */
export async function removeExemption(): Promise<void> {
  if (!(await exists(needrestartPath))) return
  for (const path of [needrestartPath, newPath]) await rm(path, { force: true })
  const directory = dirname(needrestartPath)
  for (const path of [directory, dirname(directory)]) await rmdir(path).catch(() => undefined)
}
