// Collects the licences of everything in the executable: Skep, Node with its components, and the
// bundled packages. In the executable, the combined text replaces the LICENSE file that `agent
// licenses` prints.

import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'

const root = join(import.meta.dirname, '../..')

/** The name of the licence file, both in the repository's root and among the assets. */
export const licenseFile = 'LICENSE'

/** Returns the combined licence text. Throws if a package has no licence file. */
export function licenseText(packages: readonly string[]): string {
  const node = `node-linux-${process.arch}`
  const parts = [...packages, node].map((name) => {
    const directory = join(root, 'node_modules', name)
    const { version } = JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8')) as {
      readonly version: string
    }
    return part(name === node ? `Node.js ${version}` : `${name} ${version}`, textIn(directory))
  })
  return [readFileSync(join(root, licenseFile), 'utf8').trim(), ...parts].join('\n\n')
}

/** Formats one licence with a heading. */
export function part(title: string, text: string): string {
  return `${'='.repeat(80)}\n${title}\n${'='.repeat(80)}\n\n${text.trim()}\n`
}

function textIn(directory: string): string {
  const file = readdirSync(directory).find((name) => /^licen[cs]e/i.test(name))
  if (file === undefined) throw new Error(`build: ${directory} has no licence file`)
  return readFileSync(join(directory, file), 'utf8')
}
