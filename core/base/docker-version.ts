// Compares the versions that container engines report.

/**
 * Docker went from version 1.13 to 17.03. Other numbers belong to other engines, such as Podman,
 * which are assumed to support the feature.
 */
export function isDockerVersion(version: string): boolean {
  const [major = 0, minor = 0] = version.split('.').map((part) => Number.parseInt(part, 10))
  return major >= 17 || (major === 1 && minor >= 12)
}

export function isOlderDocker(version: string, least: string): boolean {
  const [major = 0, minor = 0] = version.split('.').map((part) => Number.parseInt(part, 10))
  const [leastMajor = 0, leastMinor = 0] = least.split('.').map(Number)
  return isDockerVersion(version) && (major - leastMajor || minor - leastMinor) < 0
}
