"""The Python image's program: solves a sparse system, fits a curve and signs an S3 URL, without using the network."""

import importlib

# The packages exist only in the image.
boto3, numpy, optimize, sparse, linalg, stats = map(
    importlib.import_module, ("boto3", "numpy", "scipy.optimize", "scipy.sparse", "scipy.sparse.linalg", "scipy.stats")
)

x = numpy.linspace(0, 1, 200)
solution = linalg.spsolve(sparse.diags([-1, 4, -1], [-1, 0, 1], shape=(200, 200), format="csc", dtype=float), x)
optimize.curve_fit(lambda t, slope, offset: slope * t + offset, x, solution)
stats.describe(solution)
client = boto3.client("s3", region_name="us-east-1", aws_access_key_id="example", aws_secret_access_key="example")
client.generate_presigned_url("get_object", Params={"Bucket": "example", "Key": "result"})
print("ready", flush=True)
