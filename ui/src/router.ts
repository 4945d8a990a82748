// Client-side routing. The route is in the URL fragment, so that the back button works.

/** Returns the route's segments, such as `["workloads", "hello"]`. */
export function routeSegments(): string[] {
  return location.hash.replace(/^#\/?/, "").split("/").filter(Boolean).map(decodeURIComponent);
}

export function navigate(place: string): void {
  location.hash = `#${place}`;
}
