// Decides whether Compose files are a checkout of the project that a stack runs. It reads the documents as they
// are written, because a command such as `exec` has none of the project's variables.

import { record } from '../base/loose-json.ts'
import { scopedName } from '../object/stack-names.ts'
import { imageName, parseImage } from '../spec/image.ts'

/**
 * Returns a clause that names the first difference between the services, or undefined if there is none. `deployed`
 * maps the names of the stack's services to their `image` lines. Two checkouts may be at different versions, so the
 * tags do not count.
 */
export function checkoutDifference(
  stack: string,
  documents: readonly unknown[],
  deployed: ReadonlyMap<string, string>,
): string | undefined {
  const written = new Map<string, Readonly<Record<string, unknown>>>()
  for (const document of documents)
    for (const [key, service] of Object.entries(record(record(document)['services']))) {
      const name = scopedName(stack, key)
      written.set(name, { ...written.get(name), ...record(service) })
    }
  for (const [name, { image, build, profiles }] of written) {
    const running = deployed.get(name)
    if (running === undefined && profiles === undefined) return `it has no service ${name}`
    const [own, other] = [image, running].map(repositoryOf)
    if (build === undefined && own && other && own !== other)
      return `its service ${name} runs ${other} instead of ${own}`
  }
  const [extra] = [...deployed.keys()].filter((name) => !written.has(name))
  return extra && `these files lack its service ${extra}`
}

/** A variable in the tag does not hide the repository. */
function repositoryOf(line: unknown): string | undefined {
  const image = typeof line === 'string' ? parseImage(line.replace(/:[^:/$]*\$.*/, '')) : undefined
  return image && imageName(image)
}
