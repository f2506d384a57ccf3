// Turns the running containers of a project into facts that can be compared, and writes data into them.

import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Container } from './checkout.ts'
import { directories, identityPath } from './images.ts'
import { mountedFiles } from './project.ts'

/** Maps a replica and a subject, such as "web.1 variable MODE", to what the test has seen. */
export type Facts = Readonly<Record<string, string>>

/** The last container of each replica, even if it no longer runs. */
export type History = ReadonlyMap<string, Container>

export type Fate = 'kept' | 'restarted' | 'new'

/** The names of all files that `writeData` creates start with this text. */
export const dataPrefix = 'step'

export function factsOf(containers: readonly Container[], history: History): Facts {
  const facts = containers.flatMap((container) => {
    const { replica, root, environment, labels } = container
    const read = (path: string): string | undefined =>
      existsSync(join(root, path)) ? readFileSync(join(root, path), 'utf8') : undefined
    const count = containers.filter((other) => other.replica === replica).length
    const entries = [
      ['container', count === 1 ? fateOf(container, history) : `${count} are running`],
      ['image', read(identityPath)],
      ...environment.map((each) => [`variable ${each.split('=')[0]}`, each.replace(/^.*?=/, '')]),
      ['label', labels['com.example.team']],
      ...directories.map((path) => [`directory ${path}`, listingOf(container, path)]),
      ...Object.keys(mountedFiles).map((path) => [`file ${path}`, read(path)]),
    ]
    return entries.flatMap(([subject, value]) =>
      value === undefined ? [] : [[`${replica} ${subject}`, value]],
    )
  })
  return Object.fromEntries(facts)
}

/** Neither program defines which of two independent services fills a new volume that they share. */
function listingOf(container: Container, path: string): string {
  const listing = filesIn(container, path).join(' ')
  const { Name = '' } = container.mounts.find(({ Destination }) => Destination === path) ?? {}
  return Name.endsWith('_shared') ? listing.replace(/from-\S+/, 'from-an-image') : listing
}

export function fateOf({ replica, id, pid }: Container, history: History): Fate {
  const earlier = history.get(replica)
  if (earlier?.id !== id) return 'new'
  return earlier.pid === pid ? 'kept' : 'restarted'
}

export function filesIn({ root }: Container, path: string): readonly string[] {
  return readdirSync(join(root, path)).sort()
}

/** Creates an empty file that names the step and the replica, in each directory that is writable. */
export function writeData({ root, replica }: Container, step: number): void {
  for (const path of directories) {
    try {
      writeFileSync(join(root, path, `${dataPrefix}${step}-${replica}`), '')
    } catch (error) {
      if (!(error instanceof Error && 'code' in error && error.code === 'EROFS')) throw error
    }
  }
}

/** Describes each differing fact. A replica that runs on only one side takes one line. */
export function compareFacts(expected: Facts, found: Facts): readonly string[] {
  const show = (value: string | undefined): string => JSON.stringify(value) ?? 'nothing'
  return Object.keys({ ...expected, ...found })
    .filter((key) => {
      const main = `${key.split(' ')[0]} container`
      return expected[key] !== found[key] && (key === main || (main in expected && main in found))
    })
    .sort()
    .map((key) => `${key}: expected ${show(expected[key])}, but Skep has ${show(found[key])}`)
}
