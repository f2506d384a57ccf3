// Helpers for loading images into an engine that uses Docker's containerd image store.

/**
 * Reports whether the engine uses the containerd image store, according to DriverStatus in GET
 * /info.
 */
export function isContainerdStore(driverStatus: readonly (readonly unknown[])[]): boolean {
  return driverStatus.some(([, name]) => name === 'io.containerd.snapshotter.v1')
}

/**
 * Searches the output of an image load for an unpacking error. Returns both the whole error line
 * and the "IMAGE: reason" part of that line. The search is needed because Docker's containerd image
 * store reports success even if unpacking failed. The error appears only in the text output (see
 * LoadImage in moby).
 */
export function findUnpackFailure(
  said: string,
): { readonly line: string; readonly fault: string } | undefined {
  const [line, fault = ''] = /^Error unpacking image (.*)/m.exec(said) ?? []
  return line === undefined ? undefined : { line, fault }
}
