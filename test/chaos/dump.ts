// Saves the evidence of a failure in a directory that outlives the lab.

import { copyFileSync, existsSync, mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { reasonOf } from '../../core/base/error.ts'
import type { Machine } from './machine.ts'
import { inParallel, type Site } from './site.ts'
import { readState } from './state.ts'

const commands = ['status', 'container ls --all', 'node ls', 'service ls', 'volume ls']

/** Writes the timeline, and each machine's log and view of the cluster. Returns the directory. */
export async function writeDump(site: Site, name: string): Promise<string> {
  const directory = mkdtempSync(join(tmpdir(), `skep-chaos-${name}-`))
  writeFileSync(
    join(directory, 'timeline.txt'),
    [...site.timeline, ...site.problems, ''].join('\n'),
  )
  await inParallel([...site.machines, ...site.remotes, site.spare], async (machine) => {
    if (!existsSync(machine.logPath)) return
    const path = join(directory, machine.name)
    copyFileSync(machine.logPath, `${path}.log`)
    writeFileSync(`${path}.txt`, await transcript(machine).catch(reasonOf))
    const state = await readState(machine).catch(() => undefined)
    if (state !== undefined) writeFileSync(`${path}.json`, JSON.stringify(state, null, 1))
  })
  return directory
}

async function transcript(machine: Machine): Promise<string> {
  let text = ''
  for (const command of commands) {
    const { stdout, stderr, timedOut } = await machine.cli(command.split(' '))
    text += `$ agent ${command}\n${stdout}${stderr}\n`
    if (timedOut) break
  }
  return text
}
