// A stack that runs on each node cannot copy its writable project paths at deployment, because a node
// may join months later. Its tasks therefore carry the initial files as configs and secrets. A node
// does not mount these, but creates the path from them if it is missing. Their targets have this form:
//
//   /.skep-initial/ROOT/file/PATH        ROOT is the encoded path on the node
//   /.skep-initial/ROOT/directory/PATH   an empty config that gives a directory its owner and mode

import type { ContainerSpec } from './service.ts'

export interface InitialTarget {
  /** The path on the node, which is created as a whole. */
  readonly root: string
  readonly type: 'file' | 'directory'
  /** The path below the root, such as "/a/b". It is empty for the root itself. */
  readonly path: string
}

/** This directory is outside the agent's state directory, so that it outlives an installation. */
export const projectsDirectory = '/var/lib/skep-projects'

export function formatInitialTarget({ root, type, path }: InitialTarget): string {
  return `/.skep-initial/${root.replace(/[%/]/g, encodeURIComponent)}/${type}${path}`
}

/** Returns undefined for the target of a file that is mounted. */
export function parseInitialTarget(target: string): InitialTarget | undefined {
  const [, root, type, path = ''] = /^\/\.skep-initial\/([^/]+)\/(\w+)(\/.*)?$/s.exec(target) ?? []
  if (root === undefined || (type !== 'file' && type !== 'directory')) return undefined
  return { root: root.replace(/%2[5F]/g, decodeURIComponent), type, path }
}

/** Returns the paths that a node creates for the container. */
export function initialRootsOf({ configs = [], secrets = [] }: ContainerSpec): readonly string[] {
  const roots = [...configs, ...secrets].flatMap(
    ({ file }) => parseInitialTarget(file?.name ?? '')?.root ?? [],
  )
  return [...new Set(roots)]
}
