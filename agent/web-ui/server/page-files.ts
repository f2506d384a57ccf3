// Provides the static files of the web UI for `agent ui` to serve.
//
// The executable embeds three files, which scripts/build/bundle.ts has minified and gzipped. When
// the agent runs from source or from npm, no bundler is available. Each imported module is then
// served as a separate file with its types stripped, and the browser resolves the imports.

import { posix } from 'node:path'
import { isExecutable, readAsset, readPackedAsset } from '../../../net/base/assets.ts'
import { paths } from '../browser/protocol.ts'
import type { PageFile } from './server.ts'

const html = { path: paths.page, source: 'agent/web-ui/browser/page.html', type: 'text/html' }
const style = { path: paths.style, source: 'agent/web-ui/browser/page.css', type: 'text/css' }
const script = {
  path: paths.script,
  source: 'agent/web-ui/browser/page.ts',
  type: 'text/javascript',
}

/** Returns the files that are served without an access key. The map is indexed by URL path. */
export function pageFiles(): ReadonlyMap<string, PageFile> {
  if (isExecutable()) {
    return new Map(
      [html, style, script].map(({ path, source, type }) => [
        path,
        { type, bytes: readPackedAsset(source), isGzipped: true },
      ]),
    )
  }
  const plain = (type: string, text: string): PageFile => {
    return { type, bytes: Buffer.from(text), isGzipped: false }
  }
  return new Map([
    [html.path, plain(html.type, readAsset(html.source))],
    [style.path, plain(style.type, readAsset(style.source))],
    [script.path, plain(script.type, `import '/${script.source}'\n`)],
    ...[...modulesOf(script.source)].map(
      ([source, text]) => [`/${source}`, plain(script.type, text)] as const,
    ),
  ])
}

/** Returns the JavaScript of a module and of all its transitive imports, keyed by source path. */
function modulesOf(entry: string): ReadonlyMap<string, string> {
  const { stripTypeScriptTypes } = process.getBuiltinModule('node:module')
  const modules = new Map<string, string>()
  const waiting = [entry]
  for (let source = waiting.pop(); source !== undefined; source = waiting.pop()) {
    if (modules.has(source)) continue
    const text = stripTypeScriptTypes(readAsset(source))
    modules.set(source, text)
    for (const [, path = ''] of text.matchAll(/^(?:import|export|\})(?:.* from)? '(\.[^']+)'$/gm)) {
      waiting.push(posix.join(source, '..', path))
    }
  }
  return modules
}
