// Collects the licences of everything in the executable: Skep, Node with its components, and the
// bundled packages. In the executable, the combined text replaces the LICENSE file that `agent
// licenses` prints.

import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { nodeLibraries } from './node-libraries.ts'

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
  const own = readFileSync(join(root, licenseFile), 'utf8').trim()
  return [own, ...parts, part('Further libraries in Node.js', furtherNotices())].join('\n\n')
}

/** Returns the notices that Node's own licence file lacks. */
function furtherNotices(): string {
  const notices = nodeLibraries().flatMap(({ name, license, holders }) =>
    holders === undefined ? [] : `${name} (${license})\n  Copyright (c) ${holders}`,
  )
  const choice =
    'Where a library offers Apache-2.0, that licence applies, and its text is at the beginning of this file.\nThe MIT licence follows.'
  return [...notices, choice, mitText].join('\n\n')
}

const mitText = `Permission is hereby granted, free of charge, to any person obtaining a copy
of this software and associated documentation files (the "Software"), to deal
in the Software without restriction, including without limitation the rights
to use, copy, modify, merge, publish, distribute, sublicense, and/or sell
copies of the Software, and to permit persons to whom the Software is
furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in all
copies or substantial portions of the Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR
IMPLIED, INCLUDING BUT NOT LIMITED TO THE WARRANTIES OF MERCHANTABILITY,
FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE
AUTHORS OR COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER
LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM,
OUT OF OR IN CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE
SOFTWARE.`

/** Formats one licence with a heading. */
export function part(title: string, text: string): string {
  return `${'='.repeat(80)}\n${title}\n${'='.repeat(80)}\n\n${text.trim()}\n`
}

function textIn(directory: string): string {
  const file = readdirSync(directory).find((name) => /^licen[cs]e/i.test(name))
  if (file === undefined) throw new Error(`build: ${directory} has no licence file`)
  return readFileSync(join(directory, file), 'utf8')
}
