// Converts between the paths of a client on Windows and the POSIX paths with which all other code
// works. The converted form cannot be mistaken for a path of a node, such as /srv/data.
//
//   C:\shop\data           /C:/shop/data
//   \\server\share\data    /UNC:/server/share/data

/** Returns the drive or share with which a converted path begins, or '' for any other path. */
export function windowsRootOf(path: string): string {
  return /^\/(?:[A-Z]:|UNC:\/[^/]+\/[^/]+)(?=\/|$)/.exec(path)?.[0] ?? ''
}

/** Converts a path as Windows reads it. A path without a drive or share only gets slashes. */
export function fromWindows(path: string): string {
  return path
    .replaceAll('\\', '/')
    .replace(/^\/\/[?.]\/(?:(UNC\/)|(?=[a-z]:))/i, (_, share?: string) => (share ? '//' : ''))
    .replace(/^\/\/(?=[^/]+\/[^/])/, '/UNC:/')
    .replace(/^[a-z]:(?=\/|$)/i, (drive) => `/${drive.toUpperCase()}`)
}

/** Reverses `fromWindows`. A path without a converted drive or share is returned unchanged. */
export function toWindows(path: string): string {
  const root = windowsRootOf(path)
  if (root === '') return path
  const start = root.replace(/^\/(UNC:)?/, (_, share?: string) => (share ? '/' : ''))
  return `${start}${path.slice(root.length) || '/'}`.replaceAll('/', '\\')
}
