// Describes where a task's container stores data outside named volumes. Only the node can see this,
// because the answer depends on the image and on the node's file systems. The managers use the
// description to report data that a replacement task would not find.

import type { Mount } from '../service.ts'

export interface TaskStorage {
  /** The sources of the writable bind mounts that hold data on the node's own file systems. */
  readonly localBinds: readonly string[]
  /** The container's anonymous volumes, including those for the VOLUME paths of its image. */
  readonly anonymous: readonly AnonymousVolume[]
  /** The paths at which the container has replica volumes (replica-volumes.ts). */
  readonly replicaPaths?: readonly string[]
}

export interface AnonymousVolume {
  readonly name: string
  /** The path in the container. */
  readonly target: string
}

/** The maximum length of each list in `TaskStorage`, which keeps the task's report small. */
export const storagePathsMax = 16
/** The maximum length of a path in `TaskStorage`. Longer paths are not reported. */
export const storagePathCharactersMax = 512

/** Returns an absolute path without empty, "." and ".." components. */
export function cleanPath(path: string): string {
  const names: string[] = []
  for (const name of path.split('/')) {
    if (name === '..') names.pop()
    else if (name !== '' && name !== '.') names.push(name)
  }
  return `/${names.join('/')}`
}

/** Reports whether a path is the directory or is inside it. Both paths must be clean. */
export function isWithin(path: string, directory: string): boolean {
  return path === directory || path.startsWith(directory === '/' ? '/' : `${directory}/`)
}

/** Matches the host paths that belong to the machine, which has its own version of each. */
const systemPaths = [
  /^\/((etc|usr|var|var\/lib|var\/log|tmp)$|$)/,
  /^\/(dev|proc|sys|run|boot|var\/run|var\/lock|var\/log\/journal|tmp\/\.X11-unix)(\/|$)/,
  /^\/(usr\/)?(s?bin|lib|lib64)(\/|$)/,
  /^\/(var\/lib\/(docker|containerd|dbus)(\/containers)?|var\/lib\/docker\/volumes)$/,
  /^\/(etc\/ssl\/certs|usr\/share\/(zoneinfo|ca-certificates))(\/|$)/,
  /^\/etc\/(localtime|timezone|hosts|hostname|resolv\.conf|machine-id|os-release|passwd|group)$/,
  /\.sock(et)?$/,
]

/** Reports whether a clean host path is part of the operating system and not an application's data. */
export function isSystemPath(path: string): boolean {
  return systemPaths.some((pattern) => pattern.test(path))
}

/** Matches the host paths at which programs expect a socket, a device or a file of the system. */
const reservedPaths = [
  /^\/(dev(?!\/shm\/)|proc|sys|(var\/)?run\/(user|systemd)|(usr\/(local\/)?)?s?bin)(\/|$)/,
  /^\/etc\/(localtime|timezone|hosts|hostname|resolv\.conf|machine-id|os-release|passwd|group)$/,
  /(\.|_)sock(et)?$|\/socket$|\/xtables\.lock$|^\/tmp\/\.X11-unix\/|\.so[.\d]*$/,
]

/** Reports whether a directory may be created at a clean host path that does not exist. */
export function isCreatablePath(path: string): boolean {
  return !reservedPaths.some((pattern) => pattern.test(path))
}

export function isDockerSocket(path: string): boolean {
  return path === '/var/run/docker.sock' || path === '/run/docker.sock'
}

/** Reports whether the mount is a writable named volume or a writable bind mount of data. */
export function isDataMount({ type, source = '', readOnly }: Mount): boolean {
  if (readOnly === true || source === '') return false
  return type === 'volume' || (type === 'bind' && !isSystemPath(cleanPath(source)))
}

/** Returns the innermost mount that contains a clean path of the container. */
export function enclosingMount(mounts: readonly Mount[], path: string): Mount | undefined {
  return mounts
    .filter(({ target }) => isWithin(path, cleanPath(target)))
    .sort((a, b) => cleanPath(b.target).length - cleanPath(a.target).length)[0]
}

/**
 * Returns the data mount that an anonymous volume at this clean path would partly hide, and the
 * path relative to that mount. Returns undefined if the path has its own mount or no such mount.
 */
export function hiddenMount(
  mounts: readonly Mount[],
  path: string,
): { readonly mount: Mount; readonly relativePath: string } | undefined {
  const mount = enclosingMount(mounts, path)
  if (mount === undefined || !isDataMount(mount)) return undefined
  const relativePath = path.slice(cleanPath(mount.target).length + 1)
  return relativePath === '' ? undefined : { mount, relativePath }
}
