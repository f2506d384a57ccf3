// Checks that the Markdown pages refer only to files and headings that exist, and name no commits.

import { existsSync, globSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'

const root = join(import.meta.dirname, '../..')
const pages = globSync(['*.md', '{docs,core,net,agent,test}/**/*.md'], { cwd: root })

function withoutCodeBlocks(page: string): string {
  return readFileSync(join(root, page), 'utf8').replace(/^ *```[\s\S]*?^ *```/gm, '')
}

/** Returns the anchors that GitHub derives from the page's headings. */
function anchorsOf(page: string): readonly string[] {
  return [...withoutCodeBlocks(page).matchAll(/^#+ (.*)$/gm)].map(([, title = '']) =>
    title
      .toLowerCase()
      .replace(/[^\w -]/g, '')
      .replaceAll(' ', '-'),
  )
}

function linksOf(page: string): readonly string[] {
  return [...withoutCodeBlocks(page).matchAll(/\]\(([^):\s]+)\)|src="([^":]+)"/g)].map(
    ([, link, image]) => link ?? image ?? '',
  )
}

function isBroken(page: string, link: string): boolean {
  const [path = '', anchor] = link.split('#')
  const target = path === '' ? page : join(dirname(page), path)
  if (!existsSync(join(root, target))) return true
  return anchor !== undefined && !anchorsOf(target).includes(anchor)
}

t.test('every link leads to an existing file and heading', async (t) => {
  const broken = pages.flatMap((page) =>
    linksOf(page)
      .filter((link) => isBroken(page, link))
      .map((link) => `${page}: ${link}`),
  )
  t.same(broken, [])
})

t.test('every source file that a page names by its full path exists', async (t) => {
  const missing = pages.flatMap((page) =>
    [
      ...readFileSync(join(root, page), 'utf8').matchAll(
        /(?<![\w/.-])(?:core|net|agent|scripts|test)\/[a-z\d/.-]+\.ts\b/g,
      ),
    ]
      // A page may name a test by its path below test/.
      .filter(([path]) => !existsSync(join(root, path)) && !existsSync(join(root, 'test', path)))
      .map(([path]) => `${page}: ${path}`),
  )
  t.same(missing, [])
})

const manual = pages.filter((page) => /^(docs\/|README|CHANGELOG)/.test(page))

t.test('the table of contents links to every page of the manual', async (t) => {
  const linked = linksOf('docs/README.md').map((link) => join('docs', link.split('#')[0] ?? ''))
  t.same(
    manual.filter((page) => !page.endsWith('README.md') && !linked.includes(page)),
    [],
  )
})

t.test('the manual names versions by their numbers, and never by a commit', async (t) => {
  const unnamed = /\b(?=[a-f]*\d)(?=\d*[a-f])[\da-f]{7,8}\b|\bthis (?:version|release) of Skep\b/g
  const prose = (page: string): string => withoutCodeBlocks(page).replace(/`[^`]*`/g, '')
  t.same(
    manual.flatMap((page) => (prose(page).match(unnamed) ?? []).map((text) => `${page}: ${text}`)),
    [],
  )
})
