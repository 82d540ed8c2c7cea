import java.net.HttpURLConnection;
import java.net.URI;

/** Lists the pools through Azure's host name, with Java's default proxy and trust store. */
public class ListPools {
    public static void main(String[] arguments) throws Exception {
        URI pools = URI.create(System.getenv("AZURE_BATCH_ENDPOINT") + "/pools?api-version=2025-06-01");
        HttpURLConnection connection = (HttpURLConnection) pools.toURL().openConnection();
        connection.setRequestProperty("Authorization", "Bearer " + System.getenv("IDENTITY_HEADER"));

        System.out.println(connection.getResponseCode() + " " + System.getProperty("own"));
    }
}
