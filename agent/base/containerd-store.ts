// Helpers for loading images into an engine that uses Docker's containerd image store.

/**
 * Reports whether the engine uses the containerd image store, according to DriverStatus in GET
 * /info.
 */
export function isContainerdStore(driverStatus: readonly (readonly unknown[])[]): boolean {
  return driverStatus.some(([, name]) => name === 'io.containerd.snapshotter.v1')
}

/**
 * Finds an unpack error in the output of an image load, and returns the line and its "IMAGE:
 * reason" part. The containerd store reports an image as loaded even if unpacking failed, and
 * mentions the error only in the text output (see LoadImage in moby).
 */
export function findUnpackFailure(
  said: string,
): { readonly line: string; readonly fault: string } | undefined {
  const [line, fault = ''] = /^Error unpacking image (.*)/m.exec(said) ?? []
  return line === undefined ? undefined : { line, fault }
}
