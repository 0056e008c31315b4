import java.util.Objects;
import org.jets3t.service.Jets3tProperties;
import org.jets3t.service.impl.rest.httpclient.RestS3Service;
import org.jets3t.service.model.S3Object;
import org.jets3t.service.security.AWSCredentials;

/** Writes, reads, copies, lists and deletes with JetS3t. Arguments: HOST PORT ACCESS_KEY SECRET_KEY. */
public class JetS3tCheck {
    public static void main(String[] args) throws Exception {
        var properties = new Jets3tProperties();
        properties.setProperty("s3service.s3-endpoint", args[0]);
        properties.setProperty("s3service.s3-endpoint-http-port", args[1]);
        properties.setProperty("s3service.https-only", "false");
        properties.setProperty("s3service.disable-dns-buckets", "true");
        properties.setProperty("httpclient.proxy-autodetect", "false");
        properties.setProperty("httpclient.retry-max", "0");
        var s3 = new RestS3Service(new AWSCredentials(args[2], args[3]), null, null, properties);

        s3.createBucket("jets3t");
        var written = new S3Object("a/b c", "some text");
        written.setContentType("text/x-test");
        written.addMetadata("colour", "red");
        var md5 = written.getMd5HashAsHex();
        s3.putObject("jets3t", written);
        s3.copyObject("jets3t", "a/b c", "jets3t", new S3Object("copy"), false);

        var listed = s3.listObjects("jets3t");
        equal("objects", listed.length, 2);
        for (var entry : listed) {
            var read = s3.getObject("jets3t", entry.getKey());
            equal("length", read.getContentLength(), 9L);
            equal("content", new String(read.getDataInputStream().readAllBytes()), "some text");
            var head = s3.getObjectDetails("jets3t", entry.getKey());
            equal("ETag", head.getETag(), md5);
            equal("type", head.getContentType(), "text/x-test");
            equal("metadata", head.getMetadata("colour"), "red");
            equal("time", head.getLastModifiedDate().getTime() / 1000, entry.getLastModifiedDate().getTime() / 1000);
            s3.deleteObject("jets3t", entry.getKey());
        }
        s3.deleteBucket("jets3t");
    }

    static void equal(String what, Object seen, Object wanted) {
        if (!Objects.equals(seen, wanted)) {
            throw new AssertionError(what + ": " + seen + " instead of " + wanted);
        }
    }
}
